package networks

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
)

// schedulingHops is the number of processes and threads that a command passes through. The
// scheduler may delay each.
const schedulingHops = 4

// networkLoss is a way to lose a network, with the bar for the longest stall beyond timer lag.
type networkLoss struct {
	name         string
	cut, restore func(*testCluster, *lab.ClusterNode) error
	bar          time.Duration
	event        string // in the log of the cluster
}

var losses = []networkLoss{
	{
		"silent in one direction",
		func(b *testCluster, n *lab.ClusterNode) error { return n.Host.DropInbound(b.ctx, b.Second) },
		func(b *testCluster, n *lab.ClusterNode) error { return n.Host.RestoreInbound(b.ctx, b.Second) },
		time.Second, "network.network-down",
	},
	{
		"carrier gone",
		func(b *testCluster, n *lab.ClusterNode) error { return n.Host.Cut(b.ctx, b.Second) },
		func(b *testCluster, n *lab.ClusterNode) error { return n.Host.Restore(b.ctx, b.Second) },
		300 * time.Millisecond, "network.network-down",
	},
}

// loadRun is I/O on all nodes while networks fail. Second carries the cluster's traffic.
type loadRun struct {
	*testCluster
	ioLoad        *load.ClusterLoad
	first, second string // the networks' names
	nodes         string // the result of membership
}

// beginRun starts I/O on all nodes, which causes layout traffic and redirected I/O.
func (b *testCluster) beginRun() *loadRun {
	b.t.Helper()
	b.awaitNetwork(b.Network, api.NetworkUp, b.Nodes...)
	b.awaitNetwork(b.Second, api.NetworkUp, b.Nodes...)
	w := &loadRun{testCluster: b, second: b.prefer(b.Second)}
	first, err := b.network(b.Nodes[0], b.Network)
	labtest.Check(b.t, err)
	w.first = first.Name
	labtest.Check(b.t, b.Serve(b.ctx, imageSize))
	w.ioLoad = b.startLoad()
	labtest.Check(b.t, lab.Poll(settleLimit, func() error {
		for _, k := range []load.OperationKind{load.Direct, load.Redirected} {
			if w.ioLoad.Record.Count(k) < 100 {
				return fmt.Errorf("%d %s operations", w.ioLoad.Record.Count(k), k)
			}
		}
		return nil
	}))
	w.nodes = b.membership()
	return w
}

// checkStalls logs the longest operation of each kind since began, and holds it against a
// nonzero bar.
func (w *loadRun) checkStalls(what string, began time.Time, bar time.Duration) {
	w.t.Helper()
	late := w.ioLoad.Record.Longest(load.TimerLag, began, time.Now(), nil).Took
	var texts []string
	for _, kind := range []load.OperationKind{load.Direct, load.Redirected, load.PathLost} {
		o := w.ioLoad.Record.Longest(kind, began, time.Now(), nil)
		texts = append(texts, fmt.Sprintf("%s %v", kind, o.Took.Round(time.Millisecond)))
		if bar > 0 {
			operation := fmt.Sprintf("%s: %s operation through %s", what, kind, o.Path)
			bars.PromiseWithMargin(w.t, operation, o.Took, bar+schedulingHops*late, 5*time.Second)
		}
	}
	w.t.Logf("%s: longest %s; bar %v; this machine late by up to %v", what, strings.Join(texts, ", "), bar, late.Round(time.Millisecond))
}

// attemptTime outlasts the short-lived connection to a database member that is not serving.
const attemptTime = 2 * time.Second

// loseAndRestore checks that the node's traffic leaves a lost network and returns to it, and that
// its connections survive.
func (w *loadRun) loseAndRestore(cut *lab.ClusterNode, l networkLoss) {
	w.t.Helper()
	before := map[*lab.ClusterNode]map[string]bool{}
	for _, n := range w.Nodes {
		before[n] = w.connections(n)
	}
	time.Sleep(attemptTime)
	for _, n := range w.Nodes {
		now := w.connections(n)
		maps.DeleteFunc(before[n], func(c string, _ bool) bool { return !now[c] })
	}
	began := time.Now()
	labtest.Check(w.t, l.cut(w.testCluster, cut))
	w.awaitRoutes(w.first, cut)
	w.t.Logf("%s: node %s goes over %s %v after it", l.name, cut.Name, w.first, time.Since(began).Round(time.Millisecond))
	time.Sleep(time.Until(began.Add(2 * time.Second)))
	w.checkStalls(l.name, began, l.bar)
	for _, n := range w.Nodes {
		w.checkConnectionsKept(n, before[n])
	}
	labtest.Check(w.t, l.restore(w.testCluster, cut))
	w.awaitNetwork(w.Second, api.NetworkUp, w.Nodes...)
	w.awaitRoutes(w.second, w.Nodes...)
	w.checkStalls(l.name+", and fixed", began, l.bar)
	for _, n := range w.Nodes {
		w.checkConnectionsKept(n, before[n])
	}
	w.awaitEvent(cut.Name, l.event)
}

// finish verifies the data and checks that no node ever left the cluster.
func (w *loadRun) finish() {
	w.t.Helper()
	w.checkMembership()
	w.ioLoad.Finish(w.ctx)
	for _, err := range w.ioLoad.Record.Errors() {
		w.t.Error(err)
	}
	labtest.Check(w.t, w.Eject(w.ctx))
	labtest.Check(w.t, w.Stop())
	labtest.Check(w.t, w.CheckFileSystem(w.ctx))
	w.checkReleased()
}

func (w *loadRun) checkMembership() {
	w.t.Helper()
	if now := w.testCluster.membership(); now != w.nodes {
		w.t.Errorf("sessions before %s, after %s", w.nodes, now)
	}
}

// reconnect kills every connection between the nodes at both ends, which is the cheapest case of a
// reconnect.
func (w *loadRun) reconnect() {
	w.t.Helper()
	began, killed := time.Now(), 0
	for _, n := range w.Nodes {
		before := len(w.connections(n))
		_, err := n.Host.Run(w.ctx, "ss", "-K", "-tn", "state", "established",
			"( sport = :10809 or dport = :10809 or sport = :3345 or dport = :3345 or sport = :2379 or dport = :2379 )")
		labtest.Check(w.t, err)
		killed += before
	}
	time.Sleep(time.Until(began.Add(3 * time.Second)))
	w.checkStalls(fmt.Sprintf("reconnect of %d ends of connections", killed), began, 0)
}

// TestNetworkLost loses the network over which the cluster's traffic goes, while all nodes do I/O.
func TestNetworkLost(t *testing.T) {
	b := newTestCluster(t, "")
	for _, n := range b.Nodes {
		st, err := n.API.Cluster(b.ctx)
		labtest.Check(t, err)
		a, err := netip.ParseAddr(st.Address)
		if err != nil || !a.Is6() || !a.IsPrivate() {
			t.Fatalf("node %s has the cluster address %q", n.Name, st.Address)
		}
	}
	w := b.beginRun()
	for _, l := range losses {
		w.loseAndRestore(b.Nodes[0], l)
	}
	w.checkMembership()
	w.reconnect()
	w.nodes = b.membership()
	w.finish()
}

// TestOneFamily runs clusters whose nodes have only one IP version.
func TestOneFamily(t *testing.T) {
	for _, family := range []lab.Family{lab.IPv4, lab.IPv6} {
		t.Run(fmt.Sprintf("IPv%d", family), func(t *testing.T) {
			onlyLong(t)
			b := newTestClusterOf(t, lab.ClusterConfig{Nodes: 2, Second: true, Family: family})
			st, err := b.Nodes[0].API.Cluster(b.ctx)
			labtest.Check(t, err)
			a, err := netip.ParseAddr(st.Address)
			if err != nil || a.Is4() != (family == lab.IPv4) || !a.IsPrivate() && !a.IsLinkLocalUnicast() {
				t.Fatalf("cluster address %q", st.Address)
			}
			w := b.beginRun()
			for _, l := range losses {
				w.loseAndRestore(b.Nodes[1], l)
			}
			w.finish()
		})
	}
}

// flapRecoveryTime exceeds the longest time for which a flapping path is avoided.
const flapRecoveryTime = 75 * time.Second

// TestFlapping keeps toggling a link. Traffic must avoid it, and return once it is stable.
func TestFlapping(t *testing.T) {
	onlyLong(t)
	b := newTestCluster(t, "")
	w := b.beginRun()
	flapping, before := b.Nodes[0], map[*lab.ClusterNode]map[string]bool{}
	moves := map[*lab.ClusterNode]int{}
	for _, n := range b.Nodes {
		before[n], moves[n] = b.connections(n), routeChanges(n)
	}
	began := time.Now()
	flaps := 0
	for ; time.Since(began) < 6*time.Second; flaps++ {
		labtest.Check(t, flapping.Host.Cut(b.ctx, b.Second))
		time.Sleep(150 * time.Millisecond)
		labtest.Check(t, flapping.Host.Restore(b.ctx, b.Second))
		time.Sleep(350 * time.Millisecond)
	}
	w.checkStalls(fmt.Sprintf("a cable pulled %d times", flaps), began, time.Second)
	labtest.Check(t, lab.Poll(flapRecoveryTime, func() error { return b.checkRoutes(w.second, b.Nodes[1]) }))
	b.awaitRoutes(w.second, b.Nodes...)
	t.Logf("back over %s %v after the last", w.second, time.Since(began).Round(time.Millisecond)-6*time.Second)
	for _, n := range b.Nodes {
		b.checkConnectionsKept(n, before[n])
		t.Logf("node %s moved traffic %d times", n.Name, routeChanges(n)-moves[n])
		if got, maxCount := routeChanges(n)-moves[n], len(b.Nodes)*4; got > maxCount {
			t.Errorf("node %s moved its traffic %d times, more than %d", n.Name, got, maxCount)
		}
	}
	w.finish()
}

// routeChanges counts the moves to another network in a node's log.
func routeChanges(n *lab.ClusterNode) int {
	return strings.Count(n.Log(), "cluster traffic goes over another network")
}

// TestWithoutRoutesOnOwnKernels is the baseline: the nodes have fixed addresses on one network, which is cut.
func TestWithoutRoutesOnOwnKernels(t *testing.T) {
	onlyLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{OwnKernels: true, Lease: labtest.ExpiringLease().String()})
	labtest.Check(t, b.Serve(b.ctx, imageSize))
	ioLoad := b.startLoad()
	time.Sleep(time.Second)
	cut, err := b.Coordinator(b.ctx)
	labtest.Check(t, err)
	began := time.Now()
	labtest.Check(t, cut.CutNetwork(b.ctx))
	time.Sleep(8 * time.Second)
	t.Logf("a network cut under addresses set by hand: %s",
		ioLoad.Record.Summary(began, time.Now(), func(path string) bool { return path != cut.Name }))
	labtest.Check(t, cut.RestoreNetwork(b.ctx))
	ioLoad.Abandon()
	b.awaitPresent(cut, true)
	labtest.Check(t, b.Eject(b.ctx))
	labtest.Check(t, b.Stop())
}
