package secret

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestHide(t *testing.T) {
	for text, want := range map[string]string{
		"535 no login":                   "535 no login",
		"wrong: pw1, pw1.":               "wrong: ***, ***.",
		"token 0123456789abcd... is old": "token ***... is old",
		"code 0123":                      "code 0123",
	} {
		if got := Hide(text, "pw1", "", "0123456789abcdefghij"); got != want {
			t.Errorf("%q: %q", text, got)
		}
	}
}

func TestReadLineRefuses(t *testing.T) {
	for data, want := range map[string]string{
		"gr\xfcn\n": "UTF-8", "\xff\xfea\x00\x3d\xd8": "UTF-8", "ab\x1b[D\n": "position 3", "a\rb\r": "position 2",
		"a\x00b\n": "position 2", strings.Repeat("a", maxLine+1): "more than",
	} {
		if got, err := ReadLine(strings.NewReader(data)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.20q: %q, %v", data, got, err)
		}
	}
}

func TestSecretIsKeptAndWhatIsUnseenNamed(t *testing.T) {
	for secret, want := range map[string]string{
		"grün 'x'": "", "a ": "ends with a space", " a": "begins with a space",
		"a\t":      "has the invisible character U+0009 at position 2",
		"ü\u200bb": "has the invisible character U+200B at position 2",
		"a\u00a0":  "has the invisible character U+00A0 at position 2",
	} {
		got, err := ReadLine(strings.NewReader(secret + "\r\nnext\r\n"))
		if err != nil || got != secret || Unseen(got) != want {
			t.Errorf("%q: %q, %v, %q", secret, got, err, Unseen(got))
		}
	}
}

func FuzzReadLine(f *testing.F) {
	f.Add("grün \r\n")
	f.Add("\xff\xfea\x00\n\x00")
	f.Fuzz(func(t *testing.T, data string) {
		got, err := ReadLine(strings.NewReader(data))
		plain := utf8.ValidString(data) && !strings.ContainsRune(data, 0)
		if err == nil && plain && !strings.HasPrefix(strings.TrimPrefix(data, "\ufeff"), got) {
			t.Errorf("%q became %q", data, got)
		}
	})
}
