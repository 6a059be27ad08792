package openid

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/config"
)

// maxName bounds a user's name, in characters.
const maxName = 100

// Identity is a user for whom the provider vouches.
type Identity struct {
	Subject string // unique at the provider
	Name    string // for people
	Role    string // api.WebAdmin or api.WebReadOnly

	// SignInAge is how long before the ID token's issue the user entered credentials; nil if the token does not say.
	SignInAge *time.Duration
}

// claimSet holds the provider's statements about a user.
type claimSet map[string]any

// lookup returns the claim of that name, or else the one at that dotted path, or nil.
func (c claimSet) lookup(name string) any {
	if value, ok := c[name]; ok {
		return value
	}
	first, rest, _ := strings.Cut(name, ".")
	if inner, ok := c[first].(map[string]any); ok {
		return claimSet(inner).lookup(rest)
	}
	return nil
}

func (c claimSet) text(name string) string {
	if text, ok := c[name].(string); ok {
		return text
	}
	return ""
}

// signInAge compares two times of the provider, so a node's wrong clock does not affect it.
func (c claimSet) signInAge() *time.Duration {
	issued, hasIssued := c["iat"].(float64)
	signedIn, hasSignedIn := c["auth_time"].(float64)
	if !hasIssued || !hasSignedIn {
		return nil
	}
	return new(time.Duration(min(max(issued-signedIn, 0), math.MaxInt32)) * time.Second)
}

// hasOverage reports whether the provider has left a claim out for its size, as Entra ID does above
// 200 groups.
func (c claimSet) hasOverage(name string) bool {
	return c.lookup("_claim_names."+name) != nil || name == "groups" && c["hasgroups"] != nil
}

// inAny reports whether a claim, a string or a list of them, names one of the groups.
func inAny(claim any, groups []string) bool {
	list, ok := claim.([]any)
	if !ok {
		list = []any{claim}
	}
	return slices.ContainsFunc(groups, func(group string) bool { return slices.Contains(list, any(group)) })
}

func (c claimSet) identity(o config.OIDC) (Identity, error) {
	name := []rune(cmp.Or(c.text("preferred_username"), c.text("email"), c.text("sub")))
	name = slices.DeleteFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
	id := Identity{Subject: c.text("sub"), Name: string(name[:min(len(name), maxName)])}
	switch groups := c.lookup(o.GroupsClaim); {
	case groups == nil && c.hasOverage(o.GroupsClaim):
		return id, fmt.Errorf("user %s is in more groups than the provider lists in a token; let it send only the "+
			"groups assigned to the application, or use app roles with oidc.groups_claim = \"roles\"", id.Name)
	case groups == nil:
		return id, fmt.Errorf("the provider sends no claim %q for %s; see oidc.groups_claim and oidc.scopes", o.GroupsClaim, id.Name)
	case inAny(groups, o.AdminGroups):
		id.Role = api.WebAdmin
	case inAny(groups, o.ReadOnlyGroups):
		id.Role = api.WebReadOnly
	default:
		return id, fmt.Errorf("user %s is in no group that may use this console", id.Name)
	}
	return id, nil
}
