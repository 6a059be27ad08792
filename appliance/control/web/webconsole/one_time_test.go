package webconsole

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
)

func TestVoidOneTimePassword(t *testing.T) {
	now := time.Now()
	p := issuedPassword{OneTimePassword: api.OneTimePassword{Password: "x", Expires: now}}
	for want, got := range map[string]string{
		"":            p.whyVoid("", now),
		"has expired": p.whyVoid("", now.Add(time.Second)),
		"is no longer valid because the node has joined a cluster": p.whyVoid("c1", now),
	} {
		if got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func FuzzHashOneTime(f *testing.F) {
	f.Add("A0B1-C2D3-E4F5")
	f.Fuzz(func(t *testing.T, text string) {
		misread := strings.NewReplacer("0", "o", "1", "l", "-", " ").Replace(text)
		if hashOneTime(misread+"\r\n") != hashOneTime(text) || hashOneTime(text+"2") == hashOneTime(text) {
			t.Errorf("%q", text)
		}
	})
}
