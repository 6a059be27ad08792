package members

import (
	"errors"
	"slices"
	"testing"

	"lunar/appliance/cluster/pki"
)

func TestJoinCode(t *testing.T) {
	token, addresses := newToken("c", pki.Fingerprint{}, "fd00::1"), []string{"192.0.2.1", "2001:db8::1"}
	code := JoinCode(token.String(), addresses)
	got, list, err := parseJoinCode("\ufeff " + code[:70] + "\r\n " + code[70:] + "\u200b\n")
	if err != nil || got != token || !slices.Equal(list, addresses) {
		t.Errorf("a pasted code: %v, %v", list, err)
	}
	full := JoinCode(token.String(), slices.Repeat(addresses, maxCodeAddresses))
	if _, list, err := parseJoinCode(full); err != nil || len(list) != maxCodeAddresses {
		t.Errorf("%d addresses, %v", len(list), err)
	}
	for _, bad := range []string{"", code[:50], code[:len(code)-2], code + ",host", full + ",192.0.2.2"} {
		if _, _, err := parseJoinCode(bad); !errors.Is(err, ErrToken) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func FuzzJoinCode(f *testing.F) {
	seed := joinToken{address: "fd00::1"}
	f.Add(seed.String() + "@192.0.2.1,2001:db8::1")
	f.Fuzz(func(t *testing.T, text string) {
		token, addresses, err := parseJoinCode(text)
		if err != nil {
			return
		}
		again, list, err := parseJoinCode(JoinCode(token.String(), addresses))
		if err != nil || again != token || !slices.Equal(list, addresses) {
			t.Errorf("%q: %v, %v", text, list, err)
		}
	})
}
