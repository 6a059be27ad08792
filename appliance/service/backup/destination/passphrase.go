package destination

import (
	"context"
	"strings"
	"unicode/utf8"

	"lunar/appliance/api"
	"lunar/appliance/internal/secret"
)

// CheckPassphrase refuses a passphrase that is weak, or that nobody could type again from a copy on paper.
func CheckPassphrase(passphrase string) error {
	if unseen := secret.Unseen(passphrase); unseen != "" {
		return api.Errorf(api.Invalid, "the passphrase %s", unseen)
	}
	if utf8.RuneCountInString(passphrase) < minPassword {
		return api.Errorf(api.Invalid, "the passphrase needs at least %d characters", minPassword)
	}
	return nil
}

// LoadPassphrase makes the passphrase of a named destination replace the password in the default file with variables.
// An explicit EnvFile takes precedence. Open loads the passphrase for its Store; other users of the password must call
// LoadPassphrase themselves.
func (o *Options) LoadPassphrase(ctx context.Context) (err error) {
	if IsNamed(o.Location) && o.EnvFile == "" && o.Named != nil {
		o.passphrase, err = o.Named.Passphrase(ctx, strings.TrimPrefix(o.Location, api.DestinationPrefix))
	}
	return err
}

// HasPassphrase reports whether LoadPassphrase has found a passphrase. Backups must then be encrypted.
func (o Options) HasPassphrase() bool { return o.passphrase != "" }
