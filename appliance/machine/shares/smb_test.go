package shares

import (
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSMBSourceHasNoHostName(t *testing.T) {
	for address, want := range map[string]string{
		"192.0.2.1:445": "//192.0.2.1/b", "[2001:db8::1]:445": "//2001:db8::1/b",
	} {
		s := Share{Host: "files.example.org", Address: netip.MustParseAddrPort(address), Path: "b"}
		if got := s.pinnedSMBSource(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestSMBRefusalMentionsTheAddress(t *testing.T) {
	for _, errno := range []unix.Errno{unix.EACCES, unix.ENOENT} {
		if err := (Share{}).explainSMB(errno); !strings.Contains(err.Error(), "under its IP address") {
			t.Error(err)
		}
	}
}
