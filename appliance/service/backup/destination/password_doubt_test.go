package destination

import (
	"os"
	"path"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/internal/textfile/textfiletest"
)

// doubtfulPasswords has what follows "LUNAR_BACKUP_PASSWORD=" in line 2, and the cause that a message must name.
var doubtfulPasswords = map[string]string{
	"northgate-7712-river  # in the safe":           "line 2 has a comment",
	"northgate-7712-river // in the safe":           "line 2 has a comment",
	"northgate-7712-river # in the safe\r":          "line 2 has a comment",
	"$(openssl rand -hex 20)":                       "line 2 has the text of a command",
	"'$(openssl rand -hex 20)'":                     "line 2 has the text of a command",
	"“northgate-7712-river”":                        "line 2 has typographic quotes",
	"'northgate-7712-river '":                       "line 2 has a password that ends with a space",
	`"northgate-7712-river`:                         "line 2 has quotes or special characters",
	`"northgate-$RIVER-7712"`:                       "line 2 has quotes or special characters",
	"'northgate-7712-river'# safe":                  "line 2 has a comment",
	"northgate-7712-river# in the safe":             "line 2 has a comment",
	"northgate-7712&river":                          "line 2 has quotes or special characters",
	"x\n" + passwordVariable + "=northgate-7712-ri": "line 3 overrides a different password on line 2",
}

func encryptingOptions(t *testing.T, value string) Options {
	file := textfiletest.Write(t, "backup.env", "\ufeff# keys\n"+passwordVariable+"="+value+"\n")
	return Options{Location: t.TempDir(), EnvFile: file, Timeout: time.Hour, Encrypt: true}
}

func openListed(t *testing.T, o Options) Store {
	t.Helper()
	s, err := Open(t.Context(), o)
	must(t, err)
	t.Cleanup(s.Close)
	_, err = s.List(t.Context())
	must(t, err)
	return s
}

func TestNewFolderRefusesDoubtfulPassword(t *testing.T) {
	for value, cause := range doubtfulPasswords {
		o := encryptingOptions(t, value)
		s := openListed(t, o)
		for _, err := range []error{Try(t.Context(), s, "0123456789abcdef"), s.Claim(t.Context(), path.Dir(testFile))} {
			apitest.WantRefusal(t, err, api.Refused, cause, o.EnvFile)
			if strings.Contains(err.Error(), "northgate") {
				t.Errorf("the message quotes the password: %v", err)
			}
		}
		if left, _ := os.ReadDir(o.Location); len(left) > 0 {
			t.Errorf("%s: %v was written", value, left)
		}
	}
}

func TestUnambiguousPasswordsAreAccepted(t *testing.T) {
	const want = "northgate-7712-river"
	for _, value := range []string{
		want, want + " \t\r", " " + want, "'" + want + "'  # in the safe\r", `"` + want + `"`, want + "\u00a0",
		want + "\nOTHER=$x # y", want + "\nexport " + passwordVariable + "='" + want + "'",
		"\n" + passwordVariable + "=" + want,
	} {
		o := encryptingOptions(t, value)
		if got, _ := passwordOf(o); got != want || o.CheckNewPassword() != nil || o.PasswordWarnings() != nil {
			t.Errorf("%q: %q, %v, %q", value, got, o.CheckNewPassword(), o.PasswordWarnings())
		}
	}
}

// Earlier releases took the comment for a part of the password. Quoting the value gives the same folder.
func TestExistingFolderOpensWithDoubtfulPassword(t *testing.T) {
	const value, catalog = "northgate-7712-river  # in the safe", "V-0123456789abcdef/catalog-0000000001.json"
	quoted := encryptingOptions(t, "'"+value+"'")
	s := openListed(t, quoted)
	must(t, s.Claim(t.Context(), path.Dir(catalog)))
	_, err := PutBytes(t.Context(), s, catalog, []byte("points"))
	must(t, err)

	o := encryptingOptions(t, value)
	o.Location = quoted.Location
	s = openListed(t, o)
	must(t, Try(t.Context(), s, "0123456789abcdef"))
	must(t, readBack(t.Context(), s, catalog, "", readAll))
	if w := o.PasswordWarnings(); len(w) != 1 || !strings.Contains(w[0], "line 2") || quoted.PasswordWarnings() != nil {
		t.Errorf("warnings: %q, and with quotes %q", w, quoted.PasswordWarnings())
	}

	o.EnvFile = encryptingOptions(t, "northgate-7712-river").EnvFile
	apitest.WantRefusal(t, Try(t.Context(), openListed(t, o), "0123456789abcdef"), api.Refused, "comment")
}

// The edit that a warning advises keeps the password, and ends the warning.
func TestRemedyKeepsThePassword(t *testing.T) {
	const earlier = "x\n" + passwordVariable + "="
	for _, c := range []struct{ value, remedy, edited string }{
		{`north # safe`, "add single quotes", `'north # safe'`},
		{`north&gate;(x)`, "add single quotes", `'north&gate;(x)'`},
		{`“north”`, "add single quotes", `'“north”'`},
		{`"north`, "add single quotes", `'"north'`},
		{`"north$gate" # safe`, "replace the outer quotes with single", `'north$gate' # safe`},
		{`north's`, "add double quotes", `"north's"`},
		{`'north's'`, "replace the outer quotes with double", `"north's"`},
		{earlier + "north", "keep line 3 and delete the earlier lines", "north"},
		{`north's$gate`, "quoting cannot clear this warning", ""},
		{`'north '`, "quoting cannot clear this warning", ""},
		{"north\u200bgate", "quoting cannot clear this warning", ""},
		{`$(openssl rand -hex 20)`, "quoting cannot clear this warning", ""},
	} {
		o := encryptingOptions(t, c.value)
		if w := o.PasswordWarnings(); len(w) != 1 || !strings.Contains(w[0], c.remedy) {
			t.Errorf("%s: %q", c.value, w)
		}
		if c.edited == "" {
			continue
		}
		edited := encryptingOptions(t, c.edited)
		before, _ := passwordOf(o)
		if after, _ := passwordOf(edited); after != before || edited.PasswordWarnings() != nil {
			t.Errorf("%s: %q becomes %q, %q", c.value, before, after, edited.PasswordWarnings())
		}
	}
}

func FuzzPasswordDoubt(f *testing.F) {
	for value := range doubtfulPasswords {
		f.Add(passwordVariable + "=" + value)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if doubt, _ := passwordDoubt(text); doubt != "" && !strings.HasPrefix(doubt, "line ") {
			t.Error(doubt)
		}
	})
}
