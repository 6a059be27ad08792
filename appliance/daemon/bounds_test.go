package daemon

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"lunar/appliance/cluster/members"
	"lunar/appliance/node/lease"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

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

func TestFullListenersShowInStatus(t *testing.T) {
	limittest.Long(t)
	if !inOwnProcess(t) {
		return
	}
	b := newTestNode(t).inCluster()
	b.config.API.Address = freePort(t)
	b.config.Web.Address = freePort(t)
	must(t, errorOf(b.start().InitCluster(t.Context())))
	b.consoleURL()
	clusterPort := func(port int) string { return fmt.Sprint(b.config.Cluster.Address, ":", port) }
	for id, listener := range map[string]struct {
		address string
		limit   int
	}{
		"api-connections":     {b.config.API.Address, 512},
		"console-connections": {b.config.Web.Address, 256},
		"node-connections":    {clusterPort(members.NodePort), 512},
		"layout-connections":  {clusterPort(lease.LayoutPort), 1024},
	} {
		key := "node/n1/limit/" + id
		b.awaitKind(key, "")
		t.Run(id, func(t *testing.T) {
			openConnections(t, listener.address, listener.limit+1)
			eventually.True(t, key, func() bool { return b.problemWithKey(key).Kind == "limit-reached" })
		})
	}
}
