package clusterops

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
)

func TestJoinCredentials(t *testing.T) {
	dir := t.TempDir()
	put := func(name, text string) { must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)) }
	for _, where := range []string{"", dir} {
		if r, err := joinCredentials(where); err != nil || r != (api.Join{}) {
			t.Errorf("none: %v, %v", r, err)
		}
	}
	put(AddressCredential, "192.0.2.1\n")
	if _, err := joinCredentials(dir); err == nil || !strings.Contains(err.Error(), TokenCredential) {
		t.Errorf("an address alone: %v", err)
	}
	put(TokenCredential, " T \n")
	if r, err := joinCredentials(dir); err != nil || r != (api.Join{Address: "192.0.2.1", Token: "T"}) {
		t.Errorf("both: %v, %v", r, err)
	}
	put(TokenCredential, strings.Repeat("x", maxCredential+1))
	if _, err := joinCredentials(dir); err == nil {
		t.Error("too much was taken")
	}
}

func TestJoinAddresses(t *testing.T) {
	for want, r := range map[string]api.Join{"": {Token: "T"}, "a,b": {Token: "T@a,b"}, "c": {Address: "c", Token: "T@a"}} {
		if got := joinAddresses(r); got != want {
			t.Errorf("%+v: got %q, want %q", r, got, want)
		}
	}
}
