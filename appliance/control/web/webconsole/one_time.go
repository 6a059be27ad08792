package webconsole

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unicode"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/control/web"
	"lunar/appliance/node/operation"
	"lunar/internal/durable"
)

const (
	oneTimeFile     = "web-one-time-password" // in the state directory
	oneTimeLife     = time.Hour               // except for the first password of a new appliance
	oneTimeAlphabet = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
	oneTimeLength   = 12 // 60 bits
	oneTimeGroup    = 4

	issueAnother = "issue a new one-time password in the menu of the appliance's screen, " +
		"or with `lunarctl web one-time-password`"
)

// issuedPassword is the content of oneTimeFile. The file lets the screen show the password again, and lets a refusal
// name its cause. The password is valid only while the database also holds its hash.
type issuedPassword struct {
	api.OneTimePassword        // Password is erased after use
	Hash                string `json:"hash"`
	Cluster             string `json:"cluster,omitempty"` // the node's cluster at the time of issue
}

func newOneTimePassword() string {
	random := make([]byte, oneTimeLength)
	_, _ = rand.Read(random) // never fails
	var text []byte
	for i, b := range random {
		if i > 0 && i%oneTimeGroup == 0 {
			text = append(text, '-')
		}
		text = append(text, oneTimeAlphabet[int(b)%len(oneTimeAlphabet)])
	}
	return string(text)
}

// hashOneTime ignores case and separators, and reads the letters O, I and L as the digits that they resemble.
func hashOneTime(typed string) string {
	sum := sha256.Sum256([]byte(strings.Map(func(r rune) rune {
		switch {
		case r == 'O':
			return '0'
		case r == 'I' || r == 'L':
			return '1'
		case unicode.IsLetter(r) || unicode.IsDigit(r):
			return r
		}
		return -1
	}, strings.ToUpper(typed))))
	return hex.EncodeToString(sum[:])
}

func (s *Setup) load() (p issuedPassword, err error) {
	text, err := os.ReadFile(filepath.Join(s.stateDir, oneTimeFile))
	if err == nil {
		err = json.Unmarshal(text, &p)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return p, api.Errorf(api.Failed, "the one-time password cannot be read: %v", err).WithHint(issueAnother)
	}
	return p, nil
}

func (s *Setup) save(p issuedPassword) error {
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return durable.ReplaceFile(filepath.Join(s.stateDir, oneTimeFile), text, durable.Private)
}

// IssueOneTimePassword implements server.BrowserSetup.
func (s *Setup) IssueOneTimePassword(ctx context.Context) (api.OneTimePassword, error) {
	p, err := s.issue(ctx, time.Now().Add(oneTimeLife).UTC().Truncate(time.Second))
	if err != nil {
		return api.OneTimePassword{}, operation.APIError(err)
	}
	s.events.Record(ctx, records.Event{
		Kind: "web.one-time-password", Text: "a one-time password for the web console was issued",
	})
	return p, nil
}

func (s *Setup) issue(ctx context.Context, expires time.Time) (api.OneTimePassword, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := api.OneTimePassword{Password: newOneTimePassword(), Expires: expires}
	issued := issuedPassword{OneTimePassword: p, Hash: hashOneTime(p.Password), Cluster: s.db.InCluster()}
	if err := s.save(issued); err != nil {
		return p, err
	}
	return p, s.db.WebSetupStore().SetPasswordHash(ctx, issued.Hash)
}

// whyVoid returns the reason why the password is void, as far as the file shows it, or "".
func (p *issuedPassword) whyVoid(cluster string, now time.Time) string {
	switch {
	case p.Password == "":
		return "has already been used"
	case p.Cluster != cluster && cluster == "":
		return "is no longer valid because the node has left its cluster"
	case p.Cluster != cluster:
		return "is no longer valid because the node has joined a cluster"
	case !p.Expires.IsZero() && now.After(p.Expires):
		return "has expired"
	}
	return ""
}

func refuseVoid(why string) error {
	return api.Errorf(api.Refused, "this one-time password %s", why).WithHint("sign in as usual, or %s", issueAnother)
}

// OneTimePassword implements server.BrowserSetup.
func (s *Setup) OneTimePassword(ctx context.Context) (api.OneTimePassword, error) {
	p, err := s.load()
	if err != nil || p.whyVoid(s.db.InCluster(), time.Now()) != "" {
		return api.OneTimePassword{}, err
	}
	if valid, err := s.db.WebSetupStore().PasswordHash(ctx); err != nil || valid != p.Hash {
		return api.OneTimePassword{}, operation.APIError(err)
	}
	return p.OneTimePassword, nil
}

// Redeem implements web.OneTimePasswords. An invalid name or new password does not consume the one-time password.
func (s *Setup) Redeem(ctx context.Context, oneTime, user, password string) error {
	ctx = context.WithoutCancel(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	p, err := s.load()
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare([]byte(hashOneTime(oneTime)), []byte(p.Hash)) != 1 {
		return api.Errorf(api.Forbidden, "the one-time password is wrong").
			WithHint("use the latest password of this node, or %s", issueAnother)
	}
	if why := p.whyVoid(s.db.InCluster(), time.Now()); why != "" {
		return refuseVoid(why)
	}
	if err := checkNewUser(api.AddWebUser{Name: user, Role: api.WebAdmin, Password: password}); err != nil {
		return err
	}
	account := records.WebUser{Name: user, Role: api.WebAdmin, Hash: web.Hash(password), Changed: time.Now().UTC()}
	switch err := s.db.WebSetupStore().Redeem(ctx, p.Hash, account); {
	case errors.Is(err, store.ErrNotFound):
		return refuseVoid("has already been used, or was invalidated by a new user or a newer one-time password")
	case err != nil:
		return operation.APIError(err)
	}
	p.Password = ""
	if err := s.save(p); err != nil {
		s.log.Warn("the used one-time password was not erased", "error", err)
	}
	s.events.Record(ctx, records.Event{
		Kind: "web.one-time-password",
		Text: fmt.Sprintf("administrator %s of the web console was set with a one-time password", user),
	})
	return nil
}
