package shares

import (
	"net/netip"
	"testing"
)

func TestSMBSourceHasNoHostName(t *testing.T) {
	for address, want := range map[string]string{"192.0.2.1:445": "//192.0.2.1/b", "[2001:db8::1]:445": "//2001:db8::1/b"} {
		s := Share{Host: "files.example.org", Address: netip.MustParseAddrPort(address), Path: "b"}
		if got := s.pinnedSMBSource(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
