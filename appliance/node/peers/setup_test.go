package peers

import (
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
)

// testNode is a Client with an HTTPS server.
type testNode struct {
	*Client
	mux    *http.ServeMux
	server *httptest.Server
}

// newNodes returns the nodes a, b and c, which are all present.
func newNodes(t *testing.T) (a, b, c *testNode) {
	var all []*testNode
	roots := x509.NewCertPool()
	for _, name := range []string{"a", "b", "c"} {
		n := &testNode{mux: http.NewServeMux()}
		n.Client = NewClient(Deps{Node: name, Log: slog.New(slog.DiscardHandler), Membership: &lease.Manager{}})
		n.server = httptest.NewTLSServer(n.mux)
		t.Cleanup(n.server.Close)
		roots.AddCert(n.server.Certificate())
		n.clientTLS = func(string) (*tls.Config, error) { return &tls.Config{RootCAs: roots}, nil }
		n.address = func(m records.Member) string { return m.Address }
		n.present = func() (others []records.Member) {
			for _, other := range all {
				if other != n {
					others = append(others, other.member())
				}
			}
			return others
		}
		all = append(all, n)
	}
	return all[0], all[1], all[2]
}

func (n *testNode) member() records.Member {
	return records.Member{Name: n.deps.Node, Address: n.server.Listener.Addr().String()}
}

// testVolume has a coordinator that a test can move.
type testVolume struct{ coordinator atomic.Value }

func coordinatedBy(node string) *testVolume {
	v := &testVolume{}
	v.moveTo(node)
	return v
}

func (v *testVolume) moveTo(node string) { v.coordinator.Store(node) }

func (v *testVolume) locate() (node string, expected bool) {
	return v.coordinator.Load().(string), true
}
