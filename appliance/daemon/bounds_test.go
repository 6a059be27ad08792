package daemon

import (
	"net"
	"os"
	"strings"
	"testing"
)

func TestManualListsTheBounds(t *testing.T) {
	page, err := os.ReadFile("../docs/problems.md")
	must(t, err)
	for _, b := range new(Daemon).bounds() {
		if !strings.Contains(string(page), "\n- `"+b.ID+"`: ") {
			t.Errorf("problems.md lacks the bound %s", b.ID)
		}
	}
}

// openConnections opens idle TCP connections that last until the test ends.
func openConnections(t *testing.T, address string, count int) {
	t.Helper()
	for range count {
		conn, err := net.Dial("tcp", address)
		must(t, err)
		t.Cleanup(func() { _ = conn.Close() })
	}
}

func TestBoundsShowInStatus(t *testing.T) {
	b := newTestNode(t)
	b.config.ISCSI.MaxConnections = 2
	b.config.ISCSI.MaxPending = 2
	b.start()
	const key = "node/n1/limit/iscsi-connections"
	openConnections(t, b.portal(), 2)
	b.awaitKind(key, "")
	openConnections(t, b.portal(), 1)
	p := b.awaitKind(key, "limit-reached")
	if !strings.Contains(p.Text, "node n1 ") || !strings.Contains(p.Advice, "iscsi.max_connections") {
		t.Errorf("%+v", p)
	}
}
