package validate

import (
	"net"
	"net/netip"
	"strings"
	"testing"
)

// TestProbe sends probes over the loopback interface, whose MTU is 65536.
func TestProbe(t *testing.T) {
	conn := probeServer(t)
	to := netip.MustParseAddrPort(conn)
	large, err := probe(t.Context(), netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), 0), to, 9000)
	if err != nil || !large {
		t.Fatalf("large %t, %v", large, err)
	}
	_, err = probe(t.Context(), netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), 0), netip.AddrPortFrom(to.Addr(), to.Port()^1), 1500)
	if err == nil || !strings.Contains(err.Error(), "no answer") {
		t.Fatalf("where nobody answers: %v", err)
	}
}

func probeServer(t *testing.T) string {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	must(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		answerProbes(conn)
	}()
	t.Cleanup(func() {
		_ = conn.Close()
		<-done
	})
	return conn.LocalAddr().String()
}
