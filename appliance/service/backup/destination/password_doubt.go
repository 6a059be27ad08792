package destination

import (
	"fmt"
	"regexp"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/secret"
)

// What a reader does not take for a part of an unquoted value.
var (
	trailingComment   = regexp.MustCompile(`\s(#|//|;|--\s)|#.*\s`)
	typographicQuotes = regexp.MustCompile(`^[\p{Pi}\p{Pf}„‚´]|[\p{Pi}\p{Pf}´]$`)
)

// passwordDoubt says why a reader of the variables may see another password than Lunar uses, or returns "".
// doubt is a clause that begins with "line". remedy is an edit that ends the doubt and keeps the password, or "" if
// there is none. Neither quotes the password.
//
// Such a password encrypts and verifies without an error. The mistake shows only when the nodes are lost, and the
// password is typed from its copy on paper.
func passwordDoubt(text string) (doubt, remedy string) {
	var previous, conflict string
	var previousLine int
	for i, line := range strings.Split(text, "\n") {
		m := assignment.FindStringSubmatch(strings.TrimSpace(line))
		if len(m) == 0 || m[1] != passwordVariable {
			continue
		}
		value := m[2] + m[3] + m[4]
		if previous != "" && value != previous {
			conflict = fmt.Sprintf("line %d overrides a different password on line %d", i+1, previousLine)
		}
		previous, previousLine = value, i+1
		if reason := valueDoubt(m); reason != "" {
			doubt, remedy = fmt.Sprintf("line %d %s", i+1, reason), requoting(m)
		} else if doubt, remedy = conflict, ""; conflict != "" {
			remedy = fmt.Sprintf("keep line %d and delete the earlier lines with %s", i+1, passwordVariable)
		}
	}
	return doubt, remedy
}

// requoting returns the change of quotes after which a line has the same value and raises no doubt, or "".
// m is the line's match of assignment.
func requoting(m []string) string {
	value := m[2] + m[3] + m[4]
	for _, quote := range []struct{ mark, name string }{{`'`, "single"}, {`"`, "double"}} {
		again := assignment.FindStringSubmatch(passwordVariable + "=" + quote.mark + value + quote.mark)
		switch {
		case len(again) == 0 || again[2]+again[3] != value || valueDoubt(again) != "":
		case m[4] != "":
			return "add " + quote.name + " quotes around all the text after ="
		default:
			return "replace the outer quotes with " + quote.name + " quotes"
		}
	}
	return ""
}

// valueDoubt is passwordDoubt for one line. m is the line's match of assignment.
func valueDoubt(m []string) string {
	value, unquoted := m[2]+m[3]+m[4], m[4]
	switch {
	case strings.Contains(value, "openssl rand"):
		return "has the text of a command as the password, not the command's output"
	case trailingComment.MatchString(unquoted):
		return "has a comment, which becomes part of the password"
	case typographicQuotes.MatchString(unquoted):
		return "has typographic quotes, which become part of the password"
	case secret.Unseen(value) != "":
		return "has a password that " + secret.Unseen(value)
	case shellDiffers(m):
		return "has quotes or special characters that Lunar takes literally, unlike a shell"
	}
	return ""
}

// doubtAboutPassword is passwordDoubt for the destination's file with variables, and names that file.
func (o Options) doubtAboutPassword() (doubt, remedy string) {
	if o.HasPassphrase() {
		return "", ""
	}
	text, _ := readVariables(o) // passwordOf reports the error
	if doubt, remedy = passwordDoubt(text); doubt != "" {
		doubt = fmt.Sprintf("%s in %s may not be the password that you have noted: %s",
			passwordVariable, o.envFile(), doubt)
	}
	return doubt, remedy
}

// CheckNewPassword refuses a password with which no new folder or series of files may be encrypted.
func (o Options) CheckNewPassword() error {
	password, err := passwordOf(o)
	if err != nil {
		return err
	}
	return checkNewPassword(password, o)
}

// checkUnambiguous refuses a password that a reader of its file may note differently.
func checkUnambiguous(o Options) error {
	doubt, _ := o.doubtAboutPassword()
	if doubt == "" {
		return nil
	}
	return api.Errorf(api.Refused, "%s", doubt).
		WithHint("write one line, %s='PASSWORD', on every node, with no apostrophe in the password and no space "+
			"at either end; if earlier backups were made with this file, they need its current value, so "+
			"specify another file with --env-file", passwordVariable)
}

// PasswordWarnings returns a warning if existing encrypted backups depend on a password that a reader of its
// file may note differently.
func (o Options) PasswordWarnings() []string {
	if strings.HasPrefix(o.Location, "restic:") {
		return nil
	}
	doubt, remedy := o.doubtAboutPassword()
	if doubt == "" {
		return nil
	}
	doubt += "; the existing backups need exactly this value, so correct your copy of the password; "
	if remedy == "" {
		return []string{doubt + "quoting cannot clear this warning: keep the file for those backups, and back up " +
			"to a new destination with a new password in another --env-file"}
	}
	return []string{doubt + "to clear this warning, " + remedy + " on every node, and check that " +
		"`lunarctl backup verify` still opens the backups"}
}
