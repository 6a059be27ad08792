package destination

import (
	"context"
	"strings"
	"unicode/utf8"

	"lunar/appliance/api"
	"lunar/appliance/internal/secret"
)

// Passphrase encrypts what is stored at a named destination.
type Passphrase struct {
	Text     string
	FromRoot bool
}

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
//
// Each load checks WritesDatabase. A console administrator could otherwise start a save of the database, delete its
// schedule, and give the destination a passphrase before the save opens it.
func (o *Options) LoadPassphrase(ctx context.Context) error {
	if !IsNamed(o.Location) || o.EnvFile != "" || o.Named == nil {
		return nil
	}
	passphrase, err := o.Named.Passphrase(ctx, strings.TrimPrefix(o.Location, api.DestinationPrefix))
	if err != nil {
		return err
	}
	if o.WritesDatabase && passphrase.Text != "" && !passphrase.FromRoot {
		return api.Errorf(api.Refused, "the passphrase of %s was set in the console, "+
			"and the database holds the cluster's keys", o.Location).
			WithHint("use --env-file, or enter the passphrase again with `lunarctl backup destination add " +
				"--replace --passphrase-file`")
	}
	o.passphrase = passphrase.Text
	return nil
}

// HasPassphrase reports whether LoadPassphrase has found a passphrase. Backups must then be encrypted.
func (o Options) HasPassphrase() bool { return o.passphrase != "" }
