package members

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// TestEvictedNodeStarts checks that the node reports its eviction, exits on SIGTERM, and can leave
// and rejoin.
func TestEvictedNodeStarts(t *testing.T) {
	for name, given := range map[string]bool{"given addresses": true, "addresses by hand": false} {
		t.Run(name, func(t *testing.T) {
			if !given {
				onlyLong(t)
			}
			b := newTestCluster(t)
			b.start(lab.ClusterConfig{Second: given})
			n := b.Nodes[2]
			b.check(n.Stop())
			b.await(b.Nodes[0], "node evict n3 --force --json", `"fenced"`)
			began := time.Now()
			b.check(n.Start(b.ctx))
			b.await(n, "cluster status", `(?s)was evicted.*leave --force`)
			said := time.Now()
			b.check(n.StopWithin(10 * time.Second))
			t.Logf("it said so after %v, and ended after %v", said.Sub(began), time.Since(said))
			b.check(n.Start(b.ctx))
			b.await(n, "volume list", `was evicted`)
			b.ctl(n, "cluster leave --force")
			b.await(b.Nodes[0], "cluster status --json", `"voters": 1`)
			b.check(b.prepareJoin(n, 0)())
			b.awaitVoters(3)
		})
	}
}

// A voter that has missed its eviction gets no answer from the others, not even a refusal. It has to ask them.
func TestNodeMissesItsEviction(t *testing.T) {
	b := newTestCluster(t)
	b.start(lab.ClusterConfig{})
	n := b.Nodes[2]
	b.check(n.Isolate(b.ctx))
	b.await(b.Nodes[0], "node evict n3 --force --json", `"fenced"`)
	b.await(n, "cluster status", `does not answer`)
	b.check(n.Reconnect(b.ctx))
	b.await(n, "cluster status", `was evicted`)
}

// Two nodes have one voter, so an eviction also stops the database member of a healthy node.
func TestEvictionKeepsTheOtherSessions(t *testing.T) {
	onlyLong(t)
	b := newTestCluster(t)
	b.start(lab.ClusterConfig{Second: true})
	b.awaitVoters(3)
	b.check(b.Nodes[2].Isolate(b.ctx))
	b.await(b.Nodes[0], "node list", `n3 +Down`)
	sessions := func() (all [2]uint64) {
		for i := range all {
			n, err := b.Nodes[0].API.Node(b.ctx, b.Nodes[i].Name)
			b.check(err)
			all[i] = n.Incarnation
		}
		return all
	}
	before := sessions()
	b.ctl(b.Nodes[0], "node evict n3 --force")
	b.await(b.Nodes[0], "cluster status --json", `"voters": 1`)
	time.Sleep(5 * time.Second) // more than two leases
	if after := sessions(); after != before || before[1] == 0 {
		t.Errorf("the sessions %v have become %v", before, after)
	}
}

// prepareJoin gets a token, and returns the call by which n joins through the member with that
// index.
func (b *testCluster) prepareJoin(n *lab.ClusterNode, through byte) func() error {
	var token api.Token
	b.check(lab.Poll(time.Minute, func() (err error) {
		token, err = b.Nodes[through].API.NewToken(b.ctx, api.NewToken{})
		return err
	}))
	return func() error {
		_, err := n.API.JoinCluster(b.ctx, api.Join{Address: b.Network.Address(through + 1).String(), Token: token.Token})
		return err
	}
}

// TestJoinsAtOnce joins two nodes through two members at the same moment.
func TestJoinsAtOnce(t *testing.T) {
	onlyLong(t)
	b := newTestCluster(t)
	b.start(lab.ClusterConfig{Nodes: 5, Second: true})
	for range 6 {
		var joins [2]func() error
		for i, n := range b.Nodes[3:] {
			b.ctl(n, "cluster leave")
			joins[i] = b.prepareJoin(n, byte(i))
		}
		var errs [2]error
		var all sync.WaitGroup
		for i, join := range joins {
			all.Go(func() { errs[i] = join() })
		}
		all.Wait()
		b.check(errors.Join(errs[:]...))
		b.await(b.Nodes[4], "node list --json", `(?s)("answers": true.*){5}`)
	}
}

// TestWholeClusterOrders checks that a redirect and a choice of network apply to every node.
func TestWholeClusterOrders(t *testing.T) {
	b := newTestCluster(t)
	b.start(lab.ClusterConfig{Nodes: 2, Second: true})
	b.check(b.Serve(b.ctx, imageSize))
	first, second := b.Nodes[0], b.Nodes[1]
	redirected := func(want bool) {
		t.Helper()
		for _, n := range b.Nodes {
			if _, reason, err := n.State(b.ctx); err != nil || strings.Contains(reason, "UserRequest") != want {
				t.Fatalf("%s: %q, %v", n.Name, reason, err)
			}
		}
	}
	b.ctl(first, "volume redirect Volume1 on --all-nodes")
	redirected(true)
	b.await(second, "volume redirect Volume1 off", "off --all-nodes")
	b.ctl(second, "volume redirect Volume1 off --all-nodes")
	redirected(false)

	all, err := first.API.Networks(b.ctx)
	b.check(err)
	for i := range all.Networks {
		name := all.Networks[i].Name
		b.ctl(first, "network set "+name+" --live-migration on")
		b.await(second, "network list", name+` .*yes \(chosen\)`)
	}
}

// TestNodeReturns checks under verified I/O that a node takes a volume back after a restart and
// after a drain.
func TestNodeReturns(t *testing.T) {
	onlyLong(t)
	b := newTestCluster(t)
	b.start(lab.ClusterConfig{Nodes: 2})
	first, second := b.Nodes[0], b.Nodes[1]
	b.check(errors.Join(second.Stop(), first.Stop()))
	var paths []string
	for _, n := range b.Nodes {
		path, err := b.lab.Loop("second-lun", 512<<20)
		b.check(err)
		paths = append(paths, path.Path)
		b.configure(n, "devices = [", fmt.Sprintf("devices = [%q, ", path.Path))
		b.configure(n, "[cluster]\n", "[cluster]\nrebalance_after = \"2s\"\n")
		b.check(n.Start(b.ctx))
	}
	b.check(b.Serve(b.ctx, imageSize))
	b.ctl(first, "volume add "+paths[0]+" --format xfs --allow-unfenced")
	ioLoad := b.startLoad()
	const even = `(?s)("coordinates": 1.*){2}`
	b.check(second.Stop())
	b.await(first, "node list --json", `"coordinates": 2`)
	b.check(second.Restart(b.ctx))
	b.await(first, "node list --json", even)
	b.await(first, "log", "to node n2 to balance")
	b.ctl(first, "node drain n1 --force") // the only voter
	time.Sleep(time.Second)
	b.ctl(first, "node resume n1")
	b.await(first, "node list --json", even)
	b.verify(ioLoad)
}

const imageSize = 256 << 20

func (b *testCluster) startLoad() *load.ClusterLoad {
	b.t.Helper()
	ioLoad, err := load.StartClusterLoad(b.ctx, b.Cluster)
	b.check(err)
	b.t.Cleanup(ioLoad.Abandon)
	return ioLoad
}

// verify stops the writers, and reads all that was acknowledged through every node.
func (b *testCluster) verify(ioLoad *load.ClusterLoad) {
	b.t.Helper()
	ioLoad.Finish(b.ctx)
	b.check(errors.Join(ioLoad.Record.Errors()...))
	b.t.Log(ioLoad)
}
