package profile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const secret = "lunar_ABCDEFGHIJKLMNOP234567"

// tokenFiles maps files, as users save them, to the token in them.
var tokenFiles = map[string]string{
	secret:                                  secret,
	"\uFEFF " + secret + "\r\n":             secret,
	"export LUNAR_TOKEN='" + secret + "'\n": secret,
	"Server: https://lunar_1\n" + secret:    secret,
	`{"name": "lunar_ci", "volumes": [` + "\n" + ` "lunar_vms"], "secret": "` + secret + `"}`: secret,
	"\xff\xfe" + strings.Join(strings.Split(secret+"\n", ""), "\x00") + "\x00":                secret,
	secret + "\n" + secret: "",
	"":                     "",
}

func FuzzReadToken(f *testing.F) {
	for text := range tokenFiles {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		path := filepath.Join(t.TempDir(), "token")
		os.WriteFile(path, []byte(text), 0o600)
		got, err := ReadToken(path)
		if want, known := tokenFiles[text]; known && got != want || (err == nil) == (got == "") {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	})
}
