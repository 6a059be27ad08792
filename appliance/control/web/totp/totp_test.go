package totp

import (
	"encoding/base32"
	"strings"
	"testing"
	"time"
)

var rfcSecret = base32.StdEncoding.EncodeToString([]byte("12345678901234567890"))

// The vectors are from RFC 6238, appendix B.
func TestVectorsAndWindow(t *testing.T) {
	for at, code := range map[int64]string{1111111109: "081804", 1234567890: "005 924", 20000000000: "353130"} {
		for skew, want := range map[int64]bool{-60: false, -30: true, 0: true, 30: true, 60: false} {
			if _, ok := Match(rfcSecret, code, time.Unix(at+skew, 0), 0); ok != want {
				t.Errorf("%s, %d s off: %t", code, skew, ok)
			}
		}
	}
}

func FuzzMatch(f *testing.F) {
	f.Add(rfcSecret, "287082")
	f.Add("", " ")
	f.Fuzz(func(t *testing.T, secret, code string) {
		now := time.Unix(59, 0)
		step, ok := Match(secret, code, now, 0)
		if _, again := Match(secret, code, now, step); again || ok && len(strings.TrimSpace(code)) < 6 {
			t.Errorf("accepted: %t, and again: %t", ok, again)
		}
	})
}
