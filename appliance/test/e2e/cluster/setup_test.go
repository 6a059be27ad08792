package cluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
)

const (
	mib       = int64(1) << 20
	testLimit = 6 * time.Minute // catches hangs; generous for a busy machine
	imageSize = 256 * mib
)

// busyMargin is how far a busy machine may miss a bar before the test fails in every tier.
const busyMargin = 5 * time.Second

// Offsets for additional initiators, beyond the range of the cluster load.
const (
	lockersAt = 128 * mib
	probesAt  = 160 * mib
	leaversAt = 192 * mib
	holesAt   = 200 * mib
)

func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[1] == "off" {
		os.Exit(fenceAgent(os.Args[2]))
	}
	labtest.Main(m)
}

// testCluster is a cluster with one image, and writers through all its nodes.
type testCluster struct {
	*lab.Cluster
	t       *testing.T
	ctx     context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab     *lab.Lab
	lease   time.Duration
	ioLoad  *load.ClusterLoad
	lockers []*load.LockRenewer // entry i belongs to node i modulo the node count
	exports []*lab.Process

	powerSwitch bool  // it is the nodes' fence agent
	isolations  int64 // calls of checkIsolated
}

func newTestCluster(t *testing.T, nodes int) *testCluster {
	t.Helper()
	return newTestClusterOf(t, lab.ClusterConfig{Nodes: nodes}, testLimit)
}

func newTestClusterOf(t *testing.T, config lab.ClusterConfig, limit time.Duration) *testCluster {
	t.Helper()
	ctx, l := labtest.Open(t, limit, "qemu-io", "qemu-storage-daemon", "fio", "mkfs.xfs", "xfs_repair", "ip")
	b := &testCluster{t: t, ctx: ctx, lab: l, powerSwitch: config.Agent == lab.PowerSwitch}
	t.Cleanup(func() {
		if t.Failed() && b.Cluster != nil && os.Getenv("LUNAR_KEEP") != "" {
			l.QuitDaemons() // the kept logs then have their stacks
		}
		if b.ioLoad != nil {
			b.ioLoad.Abandon()
		}
	})
	var err error
	b.lease, err = time.ParseDuration(cmp.Or(config.Lease, lab.DefaultLease))
	labtest.Check(t, err)
	b.Cluster, err = l.Cluster(ctx, config)
	labtest.Check(t, err)
	labtest.Check(t, b.Serve(ctx, imageSize))
	return b
}

// startLoad starts writers through all nodes.
func (b *testCluster) startLoad() {
	b.t.Helper()
	var err error
	b.ioLoad, err = load.StartClusterLoad(b.ctx, b.Cluster)
	labtest.Check(b.t, err)
}

// loadWithLocks starts paced writers and two lock renewers per node.
func (b *testCluster) loadWithLocks(pace time.Duration) {
	b.t.Helper()
	var err error
	b.ioLoad, err = load.StartPacedClusterLoad(b.ctx, b.Cluster, pace)
	labtest.Check(b.t, err)
	for i := range 2 * len(b.Nodes) {
		l := load.NewLockRenewer(b.ioLoad.Disk(i), lockersAt+int64(i)*mib)
		b.lockers = append(b.lockers, l)
		b.ioLoad.Go(b.ctx, l.Run)
	}
}

// locks counts the lockers' commands.
func (b *testCluster) locks() (done, unknown int64) {
	for _, l := range b.lockers {
		done, unknown = done+l.Done.Load(), unknown+l.Unknown.Load()
	}
	return done, unknown
}

// awaitServing returns when a write through the node has succeeded. It starts a lunard that its
// guard has killed, as the service manager would.
func (b *testCluster) awaitServing(n *lab.ClusterNode) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(time.Minute, func() error {
		select {
		case <-n.Exited():
			if log := n.Log(); strings.Contains(log, "\npanic: ") || strings.Contains(log, "\nfatal error: ") {
				b.t.Fatalf("lunard of %s has crashed", n.Name)
			}
			b.awaitPowerSwitch(n)
			labtest.Check(b.t, n.Restart(b.ctx))
		default:
		}
		s, err := load.TryLogin(b.ctx, n.Portal(), lab.ClusterTarget, "iqn.2026-01.lunar.test:probe", 1, 10*time.Second)
		if err != nil {
			return err
		}
		defer s.Close()
		err = s.DeclareMultipath()
		a := load.CommandResult{Sense: unitAttention << 16}
		for err == nil && a.Key() == unitAttention {
			a, err = s.Do(load.Write(probesAt, load.Block, false), filled(1), 0)
		}
		return errors.Join(err, a.Err())
	}))
}

const unitAttention = 6

func filled(with byte) []byte { return bytes.Repeat([]byte{with}, load.Block) }

// awaitHealth waits until all nodes are present, vote and serve. It returns their incarnations.
func (b *testCluster) awaitHealth() map[string]uint64 {
	b.t.Helper()
	incarnations := map[string]uint64{}
	labtest.Check(b.t, lab.Poll(2*time.Minute, func() error {
		for _, n := range b.Nodes {
			b.awaitServing(n)
		}
		c, err := b.Nodes[0].API.Cluster(b.ctx)
		well := c.Living == len(b.Nodes) && c.Voters == c.Living
		for _, n := range c.Nodes {
			incarnations[n.Name], well = n.Incarnation, well && n.Present
		}
		if err == nil && !well {
			time.Sleep(200 * time.Millisecond)
			err = fmt.Errorf("the cluster is not whole: %+v", c)
		}
		return err
	}))
	return incarnations
}

// awaitOwnMembers returns when the nodes that joined no longer use the database through the first.
func (b *testCluster) awaitOwnMembers() {
	for _, n := range b.Nodes[1:] {
		labtest.Check(b.t, lab.Poll(time.Minute, func() error {
			if !strings.Contains(n.Log(), "this node votes in the cluster database") {
				return fmt.Errorf("node %s does not say that it votes", n.Name)
			}
			return nil
		}))
	}
}

func (b *testCluster) coordinator() (n *lab.ClusterNode) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(time.Minute, func() (err error) {
		n, err = b.Coordinator(b.ctx)
		return err
	}))
	return n
}

// finish stops the writers and verifies all acknowledged writes through every node.
func (b *testCluster) finish() {
	b.t.Helper()
	b.ioLoad.Finish(b.ctx)
	for _, err := range b.ioLoad.Record.Errors() {
		b.t.Error(err)
	}
	b.t.Log(b.ioLoad)
}

// ejectAndCheck takes everything offline and checks the file system.
func (b *testCluster) ejectAndCheck() {
	b.t.Helper()
	labtest.Check(b.t, b.Eject(b.ctx))
	labtest.Check(b.t, b.Stop())
	labtest.Check(b.t, b.CheckFileSystem(b.ctx))
}

// measuredInterval is the time since an event began.
type measuredInterval struct {
	b    *testCluster
	from time.Time
}

func (b *testCluster) beginInterval() measuredInterval { return measuredInterval{b, time.Now()} }

// exceptNode returns a filter that selects the paths of all other nodes.
func exceptNode(n *lab.ClusterNode) func(string) bool {
	return func(path string) bool { return path != n.Name }
}

// schedulingHops is the number of processes and threads that a command passes through. The
// scheduler may delay each.
const schedulingHops = 4

// skipInCI leaves a slow test to `make suite NAME=cluster`. Lower packages test the same fault.
func skipInCI(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=cluster runs it")
	}
}

// checkBar holds the longest operation of a kind against limit plus timer lag. The margin includes the lease,
// because a takeover may have to wait for it.
func (w measuredInterval) checkBar(kind load.OperationKind, limit time.Duration, keep func(string) bool) {
	w.b.t.Helper()
	now := time.Now()
	o := w.b.ioLoad.Record.Longest(kind, w.from, now, keep)
	late := w.b.ioLoad.Record.Longest(load.TimerLag, w.from, now, nil).Took
	w.b.t.Logf("%s: longest %v (through %s, %v after the event); bar %v; this machine late by up to %v",
		kind, o.Took.Round(time.Millisecond),
		o.Path, o.Start.Sub(w.from).Round(time.Millisecond), limit, late.Round(time.Millisecond))
	bar := limit + schedulingHops*late
	bars.PromiseWithMargin(w.b.t, fmt.Sprint(kind, " operation"), o.Took, bar, w.b.lease+busyMargin)
}
