package site

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/sitetext"
	"lunar/appliance/internal/sitetoken"
)

// A pairing has three steps. The token's maker turns the token into a site, the other cluster stores its own
// record, and then greets. After a break anywhere, the same cluster can present the same token again.

// pathPair is the one route that a stranger may call.
const pathPair = "/site/pair"

const (
	tokenLife   = 24 * time.Hour
	maxPairCall = 4 << 10 // bytes
)

// pairCall presents a token. The caller's key is that of its connection.
type pairCall struct {
	Secret sitetoken.Secret `json:"secret"`
}

// CreateSiteToken serves POST /v1/site-tokens. An unused token for the same name becomes void.
func (s *Service) CreateSiteToken(ctx context.Context, r api.CreateSiteToken) (api.SiteToken, error) {
	terms, err := s.parseTerms(ctx, r.Name, r.SiteRules, r.Addresses)
	if err != nil {
		return api.SiteToken{}, err
	}
	inherited, err := s.inheritance(ctx, r.Name)
	if err != nil {
		return api.SiteToken{}, err
	}
	var token sitetoken.Token
	_, _ = rand.Read(token.Secret[:]) // never fails
	expires := s.now().Add(tokenLife).UTC().Truncate(time.Second)
	err = s.change(ctx, func(p *records.Pairings) (err error) {
		if p.Sites[r.Name] != nil {
			return nameTaken(r.Name)
		}
		if err := checkRoom(p, r.Name); err != nil {
			return err
		}
		dropToken(p, r.Name)
		p.Tokens[token.Secret.Hash()] = &records.SiteToken{SiteTerms: terms, Expires: expires}
		if p.Identity == nil {
			p.Identity, err = newIdentity(s.deps.Keys)
		}
		return err
	})
	if err != nil {
		return api.SiteToken{}, err
	}
	if err := s.completeToken(ctx, &token, &terms); err != nil {
		_ = s.change(context.WithoutCancel(ctx), func(p *records.Pairings) error { // or it expires; nobody has seen it
			delete(p.Tokens, token.Secret.Hash())
			return nil
		})
		return api.SiteToken{}, err
	}
	s.record(ctx, "site.token", "%s",
		strings.Join(append([]string{"a token for site " + r.Name + " was made"}, inherited...), "; "))
	return api.SiteToken{Token: token.Text(), Addresses: token.Addresses, Expires: expires}, nil
}

// inheritance returns a warning if a removed site of that name has left replicas.
func (s *Service) inheritance(ctx context.Context, name string) ([]string, error) {
	replicas, err := s.replicas(ctx)
	if err != nil || len(replicas[name]) == 0 {
		return nil, err
	}
	return []string{sitetext.Inheritance(name, replicas[name])}, nil
}

// completeToken waits until the nodes listen, and adds their key and addresses.
func (s *Service) completeToken(ctx context.Context, token *sitetoken.Token, terms *records.SiteTerms) error {
	view, err := s.awaitListeners(ctx)
	if err != nil {
		return err
	}
	id, err := view.key()
	if err != nil {
		return err
	}
	if problems, anyListens := s.listenerProblems(view); !anyListens {
		problems = append([]string{"no node listens for other sites"}, problems...)
		return api.Errorf(api.Unavailable, "%s", strings.Join(problems, "; ")).
			WithHint("set replication.address in the configuration")
	}
	addresses := s.ownAddresses(view, terms)
	token.Addresses = addressTexts(addresses[:min(len(addresses), maxTokenAddresses)])
	_, err = hex.Decode(token.Fingerprint[:], []byte(id.fingerprint))
	return err
}

// change is SiteStore.Change on the records without their expired tokens.
func (s *Service) change(ctx context.Context, change func(*records.Pairings) error) error {
	return s.store.Change(ctx, func(p *records.Pairings) error {
		maps.DeleteFunc(p.Tokens, func(_ string, t *records.SiteToken) bool { return !s.now().Before(t.Expires) })
		return change(p)
	})
}

// dropToken voids the unused token for a name, and reports whether there was one.
func dropToken(p *records.Pairings, name string) bool {
	before := len(p.Tokens)
	maps.DeleteFunc(p.Tokens, func(_ string, t *records.SiteToken) bool { return t.Name == name })
	return len(p.Tokens) < before
}

func checkRoom(p *records.Pairings, name string) error {
	others := len(p.Sites)
	for _, token := range p.Tokens {
		if token.Name != name {
			others++
		}
	}
	if p.Sites[name] == nil && others >= maxSites {
		return api.Errorf(api.Full, "a cluster has at most %d sites and unused tokens", maxSites)
	}
	return nil
}

func nameTaken(name string) error {
	return api.Errorf(api.Exists, "site %s already exists", name).WithHint(
		"choose another name; to pair it again, first run: lunarctl site remove %s --force (its replicas are kept)",
		name)
}

// answerPair turns a token into a site.
func (s *Service) answerPair(w http.ResponseWriter, r *http.Request, fingerprint string) error {
	var call pairCall
	if err := checkCallerRelease(r); err != nil {
		return err
	}
	if err := checkLength(r, maxPairCall); err != nil {
		return err
	}
	if _, err := readMessage(w, r, &call); err != nil {
		return err
	}
	// The caller may hang up as soon as another node has answered, which must not lose the event.
	ctx, hash := context.WithoutCancel(r.Context()), call.Secret.Hash()
	view := s.view.Load()
	if view.Tokens[hash] == nil && siteWithKey(view.Pairings, fingerprint) == nil && !s.mayReadForStranger() {
		return api.Errorf(api.Unavailable, "it is receiving too many requests from unknown clients").
			WithHint("repeat the pairing in a moment")
	}
	var added string
	err := s.change(ctx, func(p *records.Pairings) error {
		added = ""
		token, known := p.Tokens[hash], siteWithKey(p, fingerprint)
		switch {
		case known != nil && known.TokenHash == hash:
			return nil
		case token == nil:
			return api.Errorf(api.Invalid, "the token was used, has expired or was withdrawn").
				WithHint("`lunarctl site token NAME` creates a new token")
		case known != nil:
			return api.Errorf(api.Exists, "it is already paired with this cluster, as %s", known.Name).
				WithHint("to pair again, first run: lunarctl site remove %s --force", known.Name)
		case fingerprint == p.Identity.Fingerprint:
			return errItself
		}
		delete(p.Tokens, hash)
		added = token.Name
		p.Sites[added] = &records.Site{
			SiteTerms: token.SiteTerms, Fingerprint: fingerprint, Paired: s.now().UTC(), TokenHash: hash,
		}
		return nil
	})
	if _, told := errors.AsType[*api.Error](err); err != nil && !told {
		s.deps.Log.Debug("a pairing has failed", "from", r.RemoteAddr, "error", err)
		return errNoDatabase
	}
	if err == nil && added != "" {
		s.record(ctx, "site.pair", "site %s has paired with its token, from %s", added, r.RemoteAddr)
	}
	return err
}

var errItself = api.Errorf(api.Invalid, "the token was created by this cluster").WithHint("use it at the other site; " +
	"a cluster that was restored from that site's database gets its own key once all its sites are removed")

// PairSite serves POST /v1/sites. It can be repeated with the same token.
func (s *Service) PairSite(ctx context.Context, r api.PairSite) (api.Site, error) {
	token, err := sitetoken.Parse(r.Token)
	if err == nil {
		token.Addresses, err = parseAddresses(token.Addresses)
	}
	if err != nil {
		return api.Site{}, api.Errorf(api.Invalid, "%v", err).
			WithHint("enter the complete token that `lunarctl site token NAME` printed at the other site")
	}
	terms, err := s.parseTerms(ctx, r.Name, r.SiteRules, r.Addresses)
	if err != nil {
		return api.Site{}, err
	}
	inherited, err := s.inheritance(ctx, r.Name)
	if err != nil {
		return api.Site{}, err
	}
	site := &records.Site{
		SiteTerms: terms, Fingerprint: hex.EncodeToString(token.Fingerprint[:]),
		Addresses: withoutNodes(token.Addresses), Paired: s.now().UTC(),
	}
	id, err := s.preparePairing(ctx, site)
	if err != nil {
		return api.Site{}, err
	}
	to := &farSite{name: site.Name, fingerprint: site.Fingerprint, addresses: site.Addresses}
	presented := dialAny(ctx, id, to, func(ctx context.Context, l *Link) (struct{}, error) {
		if err := l.checkRelease(ctx); err != nil {
			return struct{}{}, err
		}
		return Call[struct{}](ctx, l, pathPair, pairCall{token.Secret})
	})
	if failure, ok := errors.AsType[*api.Error](presented.err); ok && !IsRefusal(presented.err) {
		return api.Site{}, failure.WithHint("%s; the command can be repeated with the same token", failure.Hint)
	}
	if presented.err != nil {
		return api.Site{}, presented.err
	}
	presented.link.Close()
	if err := s.storePairing(context.WithoutCancel(ctx), site, id); err != nil {
		return api.Site{}, api.Errorf(api.Failed,
			"site %s accepted the token, but could not be saved in this cluster: %v", r.Name, err).
			WithHint("repeat the command with the same token")
	}
	if _, err := s.awaitListeners(ctx); err != nil {
		return api.Site{}, err
	}
	paired, err := s.describeOne(ctx, r.Name, true)
	paired.Warnings = append(paired.Warnings, inherited...)
	return paired, err
}

// preparePairing refuses what can be seen without the other site, and returns this cluster's key.
func (s *Service) preparePairing(ctx context.Context, site *records.Site) (*clusterIdentity, error) {
	var stored *records.SiteIdentity
	err := s.change(ctx, func(p *records.Pairings) (err error) {
		isCopy := p.Identity != nil && p.Identity.Fingerprint == site.Fingerprint && !s.inUse(p)
		if p.Identity == nil || isCopy {
			if p.Identity, err = newIdentity(s.deps.Keys); err != nil {
				return err
			}
		}
		stored = p.Identity
		return checkPairing(p, site)
	})
	if err != nil {
		return nil, err
	}
	return openIdentity(s.deps.Keys, stored)
}

func checkPairing(p *records.Pairings, site *records.Site) error {
	known := siteWithKey(p, site.Fingerprint)
	switch {
	case site.Fingerprint == p.Identity.Fingerprint:
		return errItself
	case known != nil && known.Name != site.Name:
		return api.Errorf(api.Exists, "the cluster that created the token is already paired, as %s", known.Name).
			WithHint("`lunarctl site show %s` shows whether it is reachable; to pair again, use that name", known.Name)
	case known == nil && p.Sites[site.Name] != nil:
		return nameTaken(site.Name)
	}
	return checkRoom(p, site.Name)
}

func (s *Service) storePairing(ctx context.Context, site *records.Site, id *clusterIdentity) error {
	err := s.change(ctx, func(p *records.Pairings) error {
		if p.Identity == nil || p.Identity.Fingerprint != id.fingerprint {
			return errors.New("this cluster's key has changed meanwhile, so the other site must remove it first")
		}
		if err := checkPairing(p, site); err != nil {
			return err
		}
		dropToken(p, site.Name) // both administrators may have made one
		if known := p.Sites[site.Name]; known != nil {
			known.SiteTerms = site.SiteTerms
			if !known.Fixed {
				known.Addresses = site.Addresses
			}
		} else {
			p.Sites[site.Name] = site
		}
		return nil
	})
	if err == nil {
		s.record(ctx, "site.pair", "site %s was paired", site.Name)
	}
	return err
}

func (s *Service) record(ctx context.Context, kind, format string, args ...any) {
	s.deps.Events.Record(ctx, records.Event{Kind: kind, Text: fmt.Sprintf(format, args...)})
}
