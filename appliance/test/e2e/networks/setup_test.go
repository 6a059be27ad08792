package networks

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	testLimit   = 6 * time.Minute
	imageSize   = 256 << 20
	settleLimit = 20 * time.Second // for networks to be found and heartbeats to pass
)

func TestMain(m *testing.M) {
	if role := os.Getenv(plainRole); role != "" {
		runPlainDetector(role)
	}
	labtest.Main(m)
}

// testCluster is three nodes with two networks each, and one image.
type testCluster struct {
	*lab.Cluster
	t   *testing.T
	ctx context.Context //nolint:containedctx // of the test, whose helpers all need it
}

func newTestCluster(t *testing.T, extra string) *testCluster {
	t.Helper()
	return newTestClusterOf(t, lab.ClusterConfig{Nodes: 3, Second: true, Extra: extra})
}

// onlyLong leaves a slow test to `make suite NAME=networks`.
func onlyLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=networks runs it")
	}
}

func newTestClusterOf(t *testing.T, c lab.ClusterConfig) *testCluster {
	t.Helper()
	ctx, l := labtest.Open(t, testLimit, "qemu-io", "mkfs.xfs", "xfs_repair", "ip", "bridge", "ss")
	b := &testCluster{t: t, ctx: ctx}
	var err error
	b.Cluster, err = l.Cluster(ctx, c)
	labtest.Check(t, err)
	return b
}

// network returns a node's view of the network on a segment.
func (b *testCluster) network(n *lab.ClusterNode, segment *lab.Network) (api.Network, error) {
	all, err := n.API.Networks(b.ctx)
	if err != nil {
		return api.Network{}, err
	}
	for i := range all.Networks {
		for _, s := range all.Networks[i].Subnets {
			if s == segment.Subnet.String() {
				return all.Networks[i], nil
			}
		}
	}
	return api.Network{}, fmt.Errorf("node %s knows no network %s in %+v", n.Name, segment.Subnet, all.Networks)
}

// awaitNetwork waits until each node has a network in that state.
func (b *testCluster) awaitNetwork(segment *lab.Network, want api.NetworkState, nodes ...*lab.ClusterNode) {
	b.t.Helper()
	for _, n := range nodes {
		labtest.Check(b.t, lab.Poll(settleLimit, func() error {
			w, err := b.network(n, segment)
			if err == nil && (w.State != want || len(w.Members) != len(b.Nodes)) {
				err = fmt.Errorf("node %s: network %s is %s with %d members, not %s", n.Name, w.Name, w.State, len(w.Members), want)
			}
			return err
		}))
	}
}

// prefer moves the cluster's traffic to a network and waits until it is there.
func (b *testCluster) prefer(segment *lab.Network) string {
	b.t.Helper()
	w, err := b.network(b.Nodes[0], segment)
	labtest.Check(b.t, err)
	if _, err := b.Nodes[0].Ctl(b.ctx, "network", "set", w.Name, "--metric", "100"); err != nil {
		b.t.Fatal(err)
	}
	b.awaitRoutes(w.Name, b.Nodes...)
	return w.Name
}

// awaitRoutes waits until the nodes' traffic goes over the network.
func (b *testCluster) awaitRoutes(network string, nodes ...*lab.ClusterNode) {
	b.t.Helper()
	for _, n := range nodes {
		labtest.Check(b.t, lab.Poll(settleLimit, func() error { return b.checkRoutes(network, n) }))
	}
}

// checkRoutes returns an error unless all of a node's traffic uses the network.
func (b *testCluster) checkRoutes(network string, n *lab.ClusterNode) error {
	h, err := n.API.Heartbeats(b.ctx)
	if err != nil {
		return err
	}
	over := map[string]bool{}
	for i := range h.Paths {
		if p := &h.Paths[i]; p.Route && p.Network == network {
			over[p.Peer] = true
		}
	}
	if len(over) != len(b.Nodes)-1 {
		return fmt.Errorf("node %s reaches %d nodes over %s: %+v", n.Name, len(over), network, h.Paths)
	}
	return nil
}

// connections returns the node's established connections to cluster addresses, each as both
// endpoints and the socket's inode from ss. A connection that is not yet accepted has no inode.
func (b *testCluster) connections(n *lab.ClusterNode) map[string]bool {
	b.t.Helper()
	text, err := n.Host.Run(b.ctx, "ss", "-tneH", "state", "established")
	labtest.Check(b.t, err)
	out := map[string]bool{}
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		inode := slices.IndexFunc(f, func(w string) bool { return strings.HasPrefix(w, "ino:") })
		if len(f) >= 4 && inode > 0 && f[inode] != "ino:0" && isCluster(f[2]) && isCluster(f[3]) {
			out[f[2]+" "+f[3]+" "+f[inode]] = true
		}
	}
	return out
}

// isCluster reports whether an endpoint has a cluster address rather than that of a network.
func isCluster(endpoint string) bool {
	return strings.HasPrefix(endpoint, "[fd") || strings.HasPrefix(endpoint, "169.254.")
}

// persistentPorts carry connections that only a failure ends: database clients, layouts and
// redirected I/O. Connections between database members come and go.
var persistentPorts = []string{":2379", ":3345", ":10809"}

// checkConnectionsKept fails for each persistent connection in before that is gone.
func (b *testCluster) checkConnectionsKept(n *lab.ClusterNode, before map[string]bool) {
	b.t.Helper()
	now := b.connections(n)
	kept := 0
	for c := range before {
		if slices.ContainsFunc(persistentPorts, func(port string) bool { return strings.Contains(c+" ", port+" ") }) {
			kept++
			if !now[c] {
				b.t.Errorf("node %s has lost the connection %s", n.Name, c)
			}
		}
	}
	if kept == 0 {
		b.t.Errorf("node %s had no connection over cluster addresses: %v", n.Name, before)
	}
	b.t.Logf("node %s kept %d connections", n.Name, kept)
}

// membership describes the nodes' incarnations and the database leader. Losing a network must
// change neither.
func (b *testCluster) membership() string {
	b.t.Helper()
	st, err := b.Nodes[0].API.Cluster(b.ctx)
	labtest.Check(b.t, err)
	text := "leader " + st.Leader
	for i := range st.Nodes {
		text += fmt.Sprintf(", %s %d", st.Nodes[i].Name, st.Nodes[i].Incarnation)
	}
	return text
}

func (b *testCluster) startLoad() *load.ClusterLoad {
	b.t.Helper()
	f, err := load.StartClusterLoad(b.ctx, b.Cluster)
	labtest.Check(b.t, err)
	b.t.Cleanup(f.Abandon)
	return f
}

// validation runs `cluster validate --json` and checks that the exit code matches the result.
func (b *testCluster) validation(n *lab.ClusterNode) api.Validation {
	b.t.Helper()
	text, failed := n.Ctl(b.ctx, "cluster", "validate", "--json")
	var v api.Validation
	if err := json.NewDecoder(strings.NewReader(text)).Decode(&v); err != nil {
		b.t.Fatalf("cluster validate: %v, %v: %s", failed, err, text)
	}
	if (failed != nil) != (v.Count(api.Failure) > 0) {
		b.t.Errorf("cluster validate ends with %v and %d failures", failed, v.Count(api.Failure))
	}
	return v
}

// worstOutcome returns the worst result of the named check.
func worstOutcome(v *api.Validation, name string) (worst api.Outcome, texts []string) {
	rank := map[api.Outcome]int{"": 0, api.Pass: 1, api.Warning: 2, api.Failure: 3}
	for i := range v.Checks {
		if c := &v.Checks[i]; c.Name == name {
			texts = append(texts, c.Found)
			if rank[c.Outcome] > rank[worst] {
				worst = c.Outcome
			}
		}
	}
	return worst, texts
}
