package destination

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"lunar/appliance/api"
	"lunar/appliance/internal/secret"
	"lunar/appliance/service/backup/encryption"
)

// passwordVariable has the password of encrypted folders. No program gets it.
const passwordVariable = "LUNAR_BACKUP_PASSWORD"

// minPassword is the least number of characters for a new folder, since a thief can guess without limit.
const minPassword = 12

func isPassword(assignment string) bool { return strings.HasPrefix(assignment, passwordVariable+"=") }

// passwordOf returns a destination's passphrase, or else the password from its variables.
func passwordOf(o Options) (password string, err error) {
	if o.HasPassphrase() {
		return o.passphrase, nil
	}
	all, err := variablesOf(o)
	for _, assignment := range all {
		if isPassword(assignment) {
			_, password, _ = strings.Cut(assignment, "=")
		}
	}
	if err == nil && password == "" && IsNamed(o.Location) && o.EnvFile == "" {
		return "", api.Errorf(api.Refused, "encrypted backups at destination %s need a passphrase", o.Location).
			WithHint("set it in the console, or with `lunarctl backup destination add --replace --passphrase-file`")
	}
	if err == nil && password == "" {
		return "", api.Errorf(api.Refused,
			"encrypted backups at destination %s need a password, but %s does not set one",
			o.Location, o.envFile()).
			WithHint("add %s=… to that file on every node, or specify another file with --env-file", passwordVariable)
	}
	return password, err
}

// checkNewPassword refuses, for a new folder, a password that has an invisible character, is ambiguous or is weak.
func checkNewPassword(password string, o Options) error {
	if strings.ContainsFunc(password, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return api.Errorf(api.Refused, "%s in %s %s", passwordVariable, o.envFile(), secret.Unseen(password)).
			WithHint("remove the character, because it cannot be retyped from a printed copy; if earlier backups " +
				"use this password, keep it unchanged and specify another file with --env-file")
	}
	if err := checkUnambiguous(o); err != nil {
		return err
	}
	return checkStrength(password, o)
}

// checkStrength refuses a password that is weak, or that qemu-img would not take.
func checkStrength(password string, o Options) error {
	if utf8.ValidString(password) && utf8.RuneCountInString(password) >= minPassword {
		return nil
	}
	return api.Errorf(api.Refused, "%s in %s needs at least %d characters of UTF-8", passwordVariable, o.envFile(),
		minPassword).WithHint("`openssl rand -hex 20` generates a strong password")
}

// HasPassword reports whether the destination's variables have a password for encrypted folders.
func (o Options) HasPassword() bool { _, err := passwordOf(o); return err == nil }

// PasswordCheck returns a text by which nodes compare their passwords, or "" if the destination needs none.
func (o Options) PasswordCheck(salt encryption.Salt) (string, error) {
	if strings.HasPrefix(o.Location, "restic:") {
		return "", nil
	}
	password, err := passwordOf(o)
	if err != nil {
		return "", err
	}
	return encryption.CheckValue(password, salt)
}
