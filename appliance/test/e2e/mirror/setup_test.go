package mirror

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
	"lunar/internal/seeds"
)

const (
	mib      = int64(1) << 20
	diskSize = 512 * mib

	waitLimit = 90 * time.Second // for a request; it only ends hangs
	pollPause = 200 * time.Millisecond
)

// The bars for pauses.
const (
	lostServerBar = 5 * time.Second // or a lost disk
	plannedBar    = 3 * time.Second
	trimBar       = time.Second
	// busyMargin is how far a busy machine may miss a bar, beyond two leases, before the test fails in every tier.
	busyMargin = 5 * time.Second
)

func TestMain(m *testing.M) { labtest.Main(m) }

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=mirror runs it")
	}
}

// testCluster is a cluster with one mirrored volume, and its hosts. T is the running step. The nodes that this step
// has Harmed may also lose their sessions.
type testCluster struct {
	*labtest.Cluster
	lease time.Duration
	hosts *hosts

	incarnations map[string]uint64 // after the last step
}

// twoServers is the smallest cluster that can have a mirror.
func twoServers() lab.ClusterConfig { return lab.ClusterConfig{Nodes: 2, Witness: true} }

// newTestCluster starts a cluster without a volume.
func newTestCluster(t *testing.T, c lab.ClusterConfig, limit time.Duration) *testCluster {
	t.Helper()
	ctx, l := labtest.Open(t, limit, "nft", "qemu-io", "mkfs.xfs", "xfs_repair", "ip")
	l.PinKernels = true
	timings := labtest.FaultTimings(t, labtest.ExpiringLease())
	timings.InFlight = time.Duration(config.Default().Fence.InFlight) // a mirror's takeover must not wait for it
	timings.Apply(&c)
	c.Mirror = true
	c.Front = true
	c.Size = diskSize
	if !c.DRBD {
		c.Caches = &lab.CacheConfig{Seed: seeds.One(t)}
	}
	s := &testCluster{lease: timings.Lease, hosts: &hosts{}}
	t.Cleanup(func() { s.hosts.abandon() }) // runs after the fixture has collected the evidence of a failure
	s.Cluster = labtest.StartCluster(ctx, t, l, c)
	s.PollPause = pollPause
	s.hosts = newHosts(s.Nodes)
	s.Watch(s.hosts.err)
	return s
}

// serve creates the mirror and its image.
func (s *testCluster) serve() {
	s.T.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(s.Ctx, waitLimit)
	defer cancel()
	if err := s.Serve(ctx, imageSize); err != nil {
		s.Fatalf("%v", err)
	}
	s.Logf("the mirror serves after %v", since(began))
	s.settle()
}

// step is a part of a test. It begins with a whole cluster and running hosts.
type step struct {
	name string
	run  func(*testCluster)
}

func (s *testCluster) run(steps ...step) {
	test := s.T
	for _, st := range steps {
		passed := test.Run(st.name, func(t *testing.T) {
			s.T = t
			s.hosts.start(s.Ctx)
			s.awaitWrites(s.Nodes...)
			st.run(s)
			s.settle()
		})
		if s.T = test; !passed {
			test.FailNow()
		}
	}
	test.Logf("%d writes were acknowledged, and read back through each server", s.hosts.acknowledged())
}

func since(began time.Time) time.Duration { return time.Since(began).Round(time.Millisecond) }

// awaitWhole starts the daemons and kernels that have ended, and waits for all members and two current copies.
func (s *testCluster) awaitWhole() (incarnations map[string]uint64) {
	s.T.Helper()
	incarnations = map[string]uint64{}
	s.Await("a whole cluster", func() error {
		s.StartExited()
		ctx, cancel := context.WithTimeout(s.Ctx, 5*time.Second)
		defer cancel()
		c, err := s.Nodes[0].API.Cluster(ctx)
		if err != nil {
			return err
		}
		whole := c.Voters == len(s.Members()) && c.Living == c.Voters
		for _, n := range c.Nodes {
			incarnations[n.Name] = n.Incarnation
			whole = whole && n.Present
		}
		if !whole {
			return fmt.Errorf("%+v", c)
		}
		return s.CheckCurrent(ctx)
	})
	return incarnations
}

// settle makes the cluster whole, stops the hosts, and checks all that must hold after each step.
func (s *testCluster) settle() {
	s.T.Helper()
	began := time.Now()
	s.awaitWhole()
	s.Logf("both copies are current after %v", since(began))
	s.hosts.start(s.Ctx)
	s.awaitWrites(s.Nodes...)
	s.stopAndVerify(s.Nodes...)
	s.Await("the file system's own writes to reach both copies", s.CompareCopies)
	now := s.awaitWhole()
	for _, n := range s.Nodes {
		if was := s.incarnations[n.Name]; was != 0 && now[n.Name] != was && !s.Harmed[n] {
			s.T.Errorf("the healthy node %s has lost its session: incarnation %d, then %d", n.Name, was, now[n.Name])
		}
	}
	s.incarnations = now
	clear(s.Harmed)
}

// stopAndVerify stops the hosts, and reads all their writes through these nodes.
func (s *testCluster) stopAndVerify(through ...*lab.ClusterNode) {
	s.T.Helper()
	s.hosts.stop()
	s.Check(s.hosts.err())
	for _, n := range through {
		s.Check(s.hosts.verify(s.Ctx, n))
	}
}

// awaitWrites returns when several new writes have been acknowledged through each of the nodes.
func (s *testCluster) awaitWrites(nodes ...*lab.ClusterNode) {
	s.T.Helper()
	const several = 8
	goals := map[*lab.ClusterNode]int64{}
	for _, n := range nodes {
		goals[n] = s.hosts.acknowledgedThrough(n) + several
	}
	s.Await("writes", func() error {
		for n, goal := range goals {
			if s.hosts.acknowledgedThrough(n) < goal {
				return fmt.Errorf("too few were acknowledged through %s", n.Name)
			}
		}
		return nil
	})
}

// pause causes an event, and holds the longest command through the given nodes against a bar.
func (s *testCluster) pause(what string, bar time.Duration, through []*lab.ClusterNode, event func()) {
	s.T.Helper()
	s.Logf("%s", what)
	from := time.Now()
	event()
	s.awaitWrites(through...)
	keep := func(path string) bool {
		return slices.ContainsFunc(through, func(n *lab.ClusterNode) bool { return n.Name == path })
	}
	log, now := s.hosts.single, time.Now()
	took := max(log.Longest(load.Redirected, from, now, keep).Took, log.Longest(load.PathLost, from, now, keep).Took)
	took = took.Round(time.Millisecond)
	late := log.Longest(load.TimerLag, from, now, nil).Took.Round(time.Millisecond)
	s.Logf("pause: %s: %v; bar %v; lease %v; this machine late by up to %v", what, took, bar, s.lease, late)
	bars.PromiseWithMargin(s.T, "the pause at "+what, took, bar, 2*s.lease+busyMargin)
}

// survive is pause for a fault, after which each current disk must have every acknowledged write.
func (s *testCluster) survive(what string, bar time.Duration, through []*lab.ClusterNode, fault func()) {
	s.T.Helper()
	s.pause(what, bar, through, fault)
	s.checkCurrentDisks(through[0])
}

// checkCurrentDisks reads the disks themselves. It first lets the node asked learn of a drop that has just happened.
func (s *testCluster) checkCurrentDisks(asked *lab.ClusterNode) {
	s.T.Helper()
	ledger := s.hosts.ledger()
	s.awaitWrites(asked)
	s.Check(ledger.CheckCurrentDisks(s.Ctx, s.Cluster.Cluster, asked))
}

// roles returns the coordinator and the node of the other copy.
func (s *testCluster) roles() (primary, secondary *lab.ClusterNode) {
	s.T.Helper()
	primary = s.AwaitCoordinator()
	switch primary {
	case s.Copies[0].Node:
		return primary, s.Copies[1].Node
	case s.Copies[1].Node:
		return primary, s.Copies[0].Node
	}
	s.T.Fatalf("%s coordinates without a copy", primary.Name)
	return nil, nil
}

func (s *testCluster) diskOf(n *lab.ClusterNode) *lab.LocalDisk {
	return s.Copies[slices.IndexFunc(s.Copies, func(d *lab.LocalDisk) bool { return d.Node == n })]
}

// awaitCopy waits until the node asked reports a copy in one of the states.
func (s *testCluster) awaitCopy(asked, of *lab.ClusterNode, states ...api.CopyState) (c api.MirrorCopy) {
	s.T.Helper()
	s.Await(fmt.Sprintf("the copy on %s to be %v", of.Name, states), func() (err error) {
		if c, err = asked.Copy(s.Ctx, of); err == nil && !slices.Contains(states, c.State) {
			err = fmt.Errorf("%s reports %+v", asked.Name, c)
		}
		return err
	})
	return c
}

// awaitStruckOut waits until the node asked reports that a copy no longer has every write.
func (s *testCluster) awaitStruckOut(asked, of *lab.ClusterNode) {
	s.T.Helper()
	s.Await("the copy on "+of.Name+" to be incomplete", func() error {
		c, err := asked.Copy(s.Ctx, of)
		if err == nil && (c.Complete || c.State == api.CopyCurrent || c.StaleSince.IsZero()) {
			err = fmt.Errorf("%s reports %+v", asked.Name, c)
		}
		return err
	})
}

func (s *testCluster) powerOff(nodes ...*lab.ClusterNode) {
	for _, n := range nodes { // so that none outlives another
		s.Harmed[n] = true
		n.Suspend()
	}
	for _, n := range nodes {
		n.Host.PowerOff()
		s.Logf("%s is off", n.Name)
	}
}

// kernelCount counts the matches of a pattern in the messages of a node's kernel since its boot.
func (s *testCluster) kernelCount(n *lab.ClusterNode, pattern string) int {
	s.T.Helper()
	out, err := n.Run(s.Ctx, "dmesg")
	s.Check(err)
	return len(regexp.MustCompile(pattern).FindAllString(out, -1))
}

// Messages of the kernel.
const (
	assembly  = `md/raid1:md_lunar\S+: active with`
	resyncing = `md: recovery? of RAID array|md/raid1:md_lunar\S+: not clean` // Linux 6.12 says "recover"
	mounting  = `XFS \(\S+\): Mounting`
)

// keepingBothCurrent runs do, which must cost no copy its state. A copy becomes current again only by a resync.
func (s *testCluster) keepingBothCurrent(do func()) {
	s.T.Helper()
	resyncs := func() (count int) {
		for _, d := range s.Copies {
			count += s.kernelCount(d.Node, resyncing)
		}
		return count
	}
	before := resyncs()
	do()
	s.Check(s.CheckCurrent(s.Ctx))
	if resyncs() != before {
		s.T.Error("a copy was dropped and resynced")
	}
}

// received returns the bytes that have been written to a node's copy since the test began, including metadata.
func (s *testCluster) received(n *lab.ClusterNode) int64 { return s.diskOf(n).Written() }

// bulk reads or writes a pattern through a node, beyond the hosts' shares.
func (s *testCluster) bulk(n *lab.ClusterNode, verb string, pattern byte, length int64) {
	s.T.Helper()
	var commands []string
	for at := int64(0); at < length; at += 4 * mib {
		commands = append(commands, fmt.Sprintf("%s -P %d %d %d", verb, pattern, bulkAt+at, min(4*mib, length-at)))
	}
	ctx, cancel := context.WithTimeout(s.Ctx, waitLimit)
	defer cancel()
	if _, err := lab.QemuIO(ctx, n.URL(lab.ClusterTarget), commands...); err != nil {
		s.Fatalf("%v", err)
	}
}

// refused demands that a request has failed with a message that matches a pattern.
func (s *testCluster) refused(what string, err error, pattern string) {
	s.T.Helper()
	var refusal *api.Error
	if !errors.As(err, &refusal) || !regexp.MustCompile(pattern).MatchString(refusal.Error()) {
		s.T.Fatalf("%s: got %v, want a refusal that matches %q", what, err, pattern)
	}
	s.Logf("%s: %s: %v", what, refusal.Code, refusal)
}

// ejectAndCheck ejects the volume, and checks both copies without Lunar.
func (s *testCluster) ejectAndCheck() {
	s.T.Helper()
	s.Check(s.Eject(s.Ctx))
	s.Check(s.CheckFileSystem(s.Ctx))
}
