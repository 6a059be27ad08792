package mirror

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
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

	waitLimit = 90 * time.Second // for a condition; it only ends hangs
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

// testCluster is a cluster with one mirrored volume, and its hosts.
type testCluster struct {
	*lab.Cluster
	t     *testing.T      // of the step that runs
	ctx   context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab   *lab.Lab
	lease time.Duration
	hosts *hosts

	harmed       map[*lab.ClusterNode]bool // by this step: its daemon may end, and it may lose its session
	incarnations map[string]uint64         // after the last step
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
	s := &testCluster{t: t, ctx: ctx, lab: l, lease: timings.Lease, harmed: map[*lab.ClusterNode]bool{}}
	var err error
	s.Cluster, err = l.Cluster(ctx, c)
	labtest.Check(t, err)
	s.hosts = newHosts(s.Nodes)
	t.Cleanup(func() {
		if t.Failed() && os.Getenv("LUNAR_KEEP") != "" {
			l.QuitDaemons() // the kept logs then have their stacks
		}
		if t.Failed() {
			for _, n := range s.Nodes { // frozen I/O would keep its daemon from ending
				n.Host.PowerOff()
			}
		}
		s.hosts.abandon()
	})
	return s
}

// serve creates the mirror and its image.
func (s *testCluster) serve() {
	s.t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(s.ctx, waitLimit)
	defer cancel()
	if err := s.Serve(ctx, imageSize); err != nil {
		s.t.Fatalf("%v\n%s", err, s.describe())
	}
	s.logf("the mirror serves after %v", since(began))
	s.settle()
}

// step is a part of a test. It begins with a whole cluster and running hosts.
type step struct {
	name string
	run  func(*testCluster)
}

func (s *testCluster) run(steps ...step) {
	test := s.t
	for _, st := range steps {
		passed := test.Run(st.name, func(t *testing.T) {
			s.t = t
			s.hosts.start(s.ctx)
			s.awaitWrites(s.Nodes...)
			st.run(s)
			s.settle()
		})
		if s.t = test; !passed {
			test.FailNow()
		}
	}
	test.Logf("%d writes were acknowledged, and read back through each server", s.hosts.acknowledged())
}

func (s *testCluster) check(err error) {
	s.t.Helper()
	labtest.Check(s.t, err)
}

func (s *testCluster) logf(format string, args ...any) {
	s.t.Helper()
	s.t.Log(time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

func since(began time.Time) time.Duration { return time.Since(began).Round(time.Millisecond) }

// await waits for a condition. A host's error or a crash ends the test at once.
func (s *testCluster) await(what string, ready func() error) {
	s.t.Helper()
	for began := time.Now(); ; time.Sleep(pollPause) {
		s.check(errors.Join(s.hosts.err(), s.checkDaemons(), s.ctx.Err()))
		err := ready()
		if err == nil {
			return
		}
		if time.Since(began) > waitLimit {
			s.t.Fatalf("waiting for %s: %v\n%s", what, err, s.describe())
		}
	}
}

func (s *testCluster) awaitClosed(what string, c <-chan struct{}) {
	s.t.Helper()
	s.await(what, func() error {
		select {
		case <-c:
			return nil
		default:
			return errors.New("it has not happened")
		}
	})
}

// describe returns each server's view of the mirror.
func (s *testCluster) describe() (text string) {
	for _, n := range s.Nodes {
		ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
		kernel, _ := n.Host.Shell(ctx, lab.MirrorState)
		v, err := n.API.Volume(ctx, lab.ClusterVolume)
		cancel()
		text += fmt.Sprintf("%s: coordinator %q, %s (%s), %+v, error %v\n%s", n.Name, v.Coordinator, v.State, v.Reason,
			v.Mirror, err, kernel)
	}
	return text
}

func hasExited(n *lab.ClusterNode) bool {
	select {
	case <-n.Exited():
		return true
	default:
		return false
	}
}

// checkDaemons fails if a daemon has crashed, or has ended without a fault that explains it.
func (s *testCluster) checkDaemons() error {
	for _, n := range s.Members() {
		if !hasExited(n) {
			continue
		}
		if log := n.Log(); strings.Contains(log, "panic: ") || strings.Contains(log, "fatal error: ") {
			return fmt.Errorf("lunard of %s has crashed", n.Name)
		}
		if !s.harmed[n] {
			return fmt.Errorf("lunard of the healthy node %s has ended", n.Name)
		}
	}
	return nil
}

// awaitWhole starts the daemons and kernels that have ended, and waits for all members and two current copies.
func (s *testCluster) awaitWhole() (incarnations map[string]uint64) {
	s.t.Helper()
	incarnations = map[string]uint64{}
	s.await("a whole cluster", func() error {
		s.startExited()
		ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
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
	s.t.Helper()
	began := time.Now()
	s.awaitWhole()
	s.logf("both copies are current after %v", since(began))
	s.hosts.start(s.ctx)
	s.awaitWrites(s.Nodes...)
	s.stopAndVerify(s.Nodes...)
	s.await("the file system's own writes to reach both copies", s.CompareCopies)
	now := s.awaitWhole()
	for _, n := range s.Nodes {
		if was := s.incarnations[n.Name]; was != 0 && now[n.Name] != was && !s.harmed[n] {
			s.t.Errorf("the healthy node %s has lost its session: incarnation %d, then %d", n.Name, was, now[n.Name])
		}
	}
	s.incarnations = now
	clear(s.harmed)
}

// stopAndVerify stops the hosts, and reads all their writes through these nodes.
func (s *testCluster) stopAndVerify(through ...*lab.ClusterNode) {
	s.t.Helper()
	s.hosts.stop()
	s.check(s.hosts.err())
	for _, n := range through {
		s.check(s.hosts.verify(s.ctx, n))
	}
}

// awaitWrites returns when several new writes have been acknowledged through each of the nodes.
func (s *testCluster) awaitWrites(nodes ...*lab.ClusterNode) {
	s.t.Helper()
	const several = 8
	goals := map[*lab.ClusterNode]int64{}
	for _, n := range nodes {
		goals[n] = s.hosts.acknowledgedThrough(n) + several
	}
	s.await("writes", func() error {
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
	s.t.Helper()
	s.logf("%s", what)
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
	s.logf("pause: %s: %v; bar %v; lease %v; this machine late by up to %v", what, took, bar, s.lease, late)
	bars.PromiseWithMargin(s.t, "the pause at "+what, took, bar, 2*s.lease+busyMargin)
}

// survive is pause for a fault, after which each current disk must have every acknowledged write.
func (s *testCluster) survive(what string, bar time.Duration, through []*lab.ClusterNode, fault func()) {
	s.t.Helper()
	s.pause(what, bar, through, fault)
	s.checkCurrentDisks(through[0])
}

// checkCurrentDisks reads the disks themselves. It first lets the node asked learn of a drop that has just happened.
func (s *testCluster) checkCurrentDisks(asked *lab.ClusterNode) {
	s.t.Helper()
	ledger := s.hosts.ledger()
	s.awaitWrites(asked)
	s.check(ledger.CheckCurrentDisks(s.ctx, s.Cluster, asked))
}

// roles returns the coordinator and the node of the other copy.
func (s *testCluster) roles() (primary, secondary *lab.ClusterNode) {
	s.t.Helper()
	s.await("a coordinator", func() (err error) {
		primary, err = s.Coordinator(s.ctx)
		return err
	})
	switch primary {
	case s.Copies[0].Node:
		return primary, s.Copies[1].Node
	case s.Copies[1].Node:
		return primary, s.Copies[0].Node
	}
	s.t.Fatalf("%s coordinates without a copy", primary.Name)
	return nil, nil
}

func (s *testCluster) diskOf(n *lab.ClusterNode) *lab.LocalDisk {
	return s.Copies[slices.IndexFunc(s.Copies, func(d *lab.LocalDisk) bool { return d.Node == n })]
}

// awaitCopy waits until the node asked reports a copy in one of the states.
func (s *testCluster) awaitCopy(asked, of *lab.ClusterNode, states ...api.CopyState) (c api.MirrorCopy) {
	s.t.Helper()
	s.await(fmt.Sprintf("the copy on %s to be %v", of.Name, states), func() (err error) {
		if c, err = asked.Copy(s.ctx, of); err == nil && !slices.Contains(states, c.State) {
			err = fmt.Errorf("%s reports %+v", asked.Name, c)
		}
		return err
	})
	return c
}

// awaitStruckOut waits until the node asked reports that a copy no longer has every write.
func (s *testCluster) awaitStruckOut(asked, of *lab.ClusterNode) {
	s.t.Helper()
	s.await("the copy on "+of.Name+" to be incomplete", func() error {
		c, err := asked.Copy(s.ctx, of)
		if err == nil && (c.Complete || c.State == api.CopyCurrent || c.StaleSince.IsZero()) {
			err = fmt.Errorf("%s reports %+v", asked.Name, c)
		}
		return err
	})
}

func (s *testCluster) powerOff(nodes ...*lab.ClusterNode) {
	for _, n := range nodes { // so that none outlives another
		s.harmed[n] = true
		n.Suspend()
	}
	for _, n := range nodes {
		n.Host.PowerOff()
		s.logf("%s is off", n.Name)
	}
}

// start starts daemons that have ended, and boots the kernels that are off. They may need each other's votes.
func (s *testCluster) start(nodes ...*lab.ClusterNode) {
	s.t.Helper()
	errs := make([]error, len(nodes))
	var starting sync.WaitGroup
	for i, n := range nodes {
		s.logf("starting %s", n.Name)
		starting.Go(func() { errs[i] = n.Start(s.ctx) })
	}
	starting.Wait()
	s.check(errors.Join(errs...))
}

// startExited does the work of the nodes' service managers.
func (s *testCluster) startExited() {
	s.t.Helper()
	s.start(slices.DeleteFunc(slices.Clone(s.Members()), func(n *lab.ClusterNode) bool { return !hasExited(n) })...)
}

// kernelCount counts the matches of a pattern in the messages of a node's kernel since its boot.
func (s *testCluster) kernelCount(n *lab.ClusterNode, pattern string) int {
	s.t.Helper()
	out, err := n.Run(s.ctx, "dmesg")
	s.check(err)
	return len(regexp.MustCompile(pattern).FindAllString(out, -1))
}

// Messages of the kernel.
const (
	assembly  = `md/raid1:md_lunar\S+: active with`
	resyncing = `md: recovery of RAID array|md/raid1:md_lunar\S+: not clean`
	mounting  = `XFS \(\S+\): Mounting`
)

// keepingBothCurrent runs do, which must cost no copy its state. A copy becomes current again only by a resync.
func (s *testCluster) keepingBothCurrent(do func()) {
	s.t.Helper()
	resyncs := func() (count int) {
		for _, d := range s.Copies {
			count += s.kernelCount(d.Node, resyncing)
		}
		return count
	}
	before := resyncs()
	do()
	s.check(s.CheckCurrent(s.ctx))
	if resyncs() != before {
		s.t.Error("a copy was dropped and resynced")
	}
}

// received returns the bytes that have been written to a node's copy since the test began, including metadata.
func (s *testCluster) received(n *lab.ClusterNode) int64 { return s.diskOf(n).Written() }

// bulk reads or writes a pattern through a node, beyond the hosts' shares.
func (s *testCluster) bulk(n *lab.ClusterNode, verb string, pattern byte, length int64) {
	s.t.Helper()
	var commands []string
	for at := int64(0); at < length; at += 4 * mib {
		commands = append(commands, fmt.Sprintf("%s -P %d %d %d", verb, pattern, bulkAt+at, min(4*mib, length-at)))
	}
	ctx, cancel := context.WithTimeout(s.ctx, waitLimit)
	defer cancel()
	if _, err := lab.QemuIO(ctx, n.URL(lab.ClusterTarget), commands...); err != nil {
		s.t.Fatalf("%v\n%s", err, s.describe())
	}
}

// refused demands that a request has failed with a message that matches a pattern.
func (s *testCluster) refused(what string, err error, pattern string) {
	s.t.Helper()
	var refusal *api.Error
	if !errors.As(err, &refusal) || !regexp.MustCompile(pattern).MatchString(refusal.Error()) {
		s.t.Fatalf("%s: got %v, want a refusal that matches %q", what, err, pattern)
	}
	s.logf("%s: %s: %v", what, refusal.Code, refusal)
}

// ejectAndCheck ejects the volume, and checks both copies without Lunar.
func (s *testCluster) ejectAndCheck() {
	s.t.Helper()
	s.check(s.Eject(s.ctx))
	s.check(s.CheckFileSystem(s.ctx))
}
