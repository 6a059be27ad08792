package mirror

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// TestFaults has the single faults, through which the volume must go on serving.
func TestFaults(t *testing.T) {
	skipUnlessLong(t)
	c := twoServers()
	c.Second = true
	c.Spares = []lab.DiskConfig{{Size: diskSize}}
	s := newTestCluster(t, c, 45*time.Minute)
	s.serve()
	s.checkTheChecks()
	s.run(
		step{"encryption", (*testCluster).watchLink},
		step{"link", (*testCluster).cutLink},
		step{"link-under-load", (*testCluster).cutLinkUnderLoad},
		step{"one-network", (*testCluster).cutEachNetwork},
		step{"silent-network", (*testCluster).silenceEachNetwork},
		step{"isolate-primary", onPrimary((*testCluster).isolate)},
		step{"isolate-secondary", onSecondary((*testCluster).isolate)},
		step{"primary-disk", onPrimary((*testCluster).failDisk)},
		step{"secondary-disk", onSecondary((*testCluster).failDisk)},
		step{"primary-misses-write", onPrimary((*testCluster).missWrite)},
		step{"both-disks", (*testCluster).failBothDisks},
		step{"no-database-primary", onPrimary((*testCluster).failDiskWithoutDatabase)},
		step{"no-database-secondary", onSecondary((*testCluster).failDiskWithoutDatabase)},
		step{"hang-primary", onPrimary((*testCluster).hangDisk)},
		step{"hang-secondary", onSecondary((*testCluster).hangDisk)},
		step{"late-write-primary", onPrimary((*testCluster).landWriteLate)},
		step{"late-write-killed", onSecondary((*testCluster).landWriteOfKilledDaemon)},
		step{"slow-trim", onSecondary((*testCluster).trimSlowly)},
		step{"off-during-trim", (*testCluster).powerOffDuringTrim},
		step{"renamed-disk", onSecondary((*testCluster).renameDisk)},
		step{"slow-secondary", onSecondary((*testCluster).slowDiskDown)},
		step{"secondary-off", (*testCluster).powerOffSecondary},
		step{"kill-secondary", onSecondary((*testCluster).kill)},
		step{"freeze-primary", onPrimary((*testCluster).freeze)},
		step{"suspend-primary", onPrimary((*testCluster).suspend)},
		step{"restart-primary", onPrimary((*testCluster).restart)},
		step{"restart-secondary", onSecondary((*testCluster).restart)},
		step{"restart-witness", func(s *testCluster) { s.keepingBothCurrent(func() { s.restart(s.Witness) }) }},
		step{"reboot-primary", onPrimary((*testCluster).reboot)},
		step{"reboot-secondary", onSecondary((*testCluster).reboot)})
	s.ejectAndCheck()
}

func onPrimary(fault func(*testCluster, *lab.ClusterNode)) func(*testCluster) {
	return func(s *testCluster) {
		primary, _ := s.roles()
		fault(s, primary)
	}
}

func onSecondary(fault func(*testCluster, *lab.ClusterNode)) func(*testCluster) {
	return func(s *testCluster) {
		_, secondary := s.roles()
		fault(s, secondary)
	}
}

// cutLink leaves the cluster whole, so the stale copy's node is present and must still not coordinate.
func (s *testCluster) cutLink() {
	primary, secondary := s.roles()
	assemblies := s.kernelCount(secondary, assembly)
	s.survive("a cut of the mirror's link", lostServerBar, s.Nodes, func() { s.Check(secondary.CutMirrorLink(s.Ctx)) })
	s.awaitStruckOut(primary, secondary)
	s.refused("a move to the stale copy", s.Move(s.Ctx, secondary), "copy")
	_, err := secondary.API.DrainNode(s.Ctx, primary.Name)
	s.refused("a drain of the last current copy", err, "copy")
	s.awaitWrites(s.Nodes...)
	if s.kernelCount(secondary, assembly) != assemblies {
		s.T.Error("the node of the stale copy has assembled the array")
	}
	s.Check(secondary.RestoreMirrorLink(s.Ctx))
}

// watchLink searches the traffic between the servers for a guest's data. The same search must find that data on its way
// from the host.
func (s *testCluster) watchLink() {
	const pattern = 0x5a
	primary, secondary := s.roles()
	text := bytes.Repeat([]byte{pattern}, 64)
	write := func() { s.bulk(primary, "write", pattern, mib) }
	front, err := primary.Host.Capture(s.Front, text, write)
	s.Check(err)
	if front.Showing == 0 {
		s.T.Errorf("the capture has missed the host's own traffic: %+v", front)
	}
	var carried int64
	for _, network := range []*lab.Network{s.Network, s.Second} {
		traffic, err := secondary.Host.Capture(network, text, write)
		s.Check(err)
		if traffic.Showing > 0 {
			s.T.Errorf("%d frames on %v show the guest's data", traffic.Showing, network.Subnet)
		}
		carried += traffic.Bytes
	}
	if carried < mib {
		s.T.Errorf("the capture has only %d bytes, so it has missed the link", carried)
	}
}

func (s *testCluster) cutEachNetwork() { s.loseEachNetwork((*lab.Host).Cut, (*lab.Host).Restore) }

// silenceEachNetwork leaves the carrier, so that only the heartbeats show the loss.
func (s *testCluster) silenceEachNetwork() {
	s.loseEachNetwork((*lab.Host).DropInbound, (*lab.Host).RestoreInbound)
}

// loseEachNetwork takes both networks away in turn, since the link uses only one at a time.
func (s *testCluster) loseEachNetwork(cut, restore func(*lab.Host, context.Context, *lab.Network) error) {
	primary, _ := s.roles()
	for _, network := range []*lab.Network{s.Network, s.Second} {
		s.keepingBothCurrent(func() {
			s.pause("the loss of one of two networks", plannedBar, s.Nodes, func() {
				s.Check(cut(primary.Host, s.Ctx, network))
				time.Sleep(2 * lostServerBar) // longer than a gate waits for a copy
			})
			s.Check(restore(primary.Host, s.Ctx, network))
			time.Sleep(networkReturn)
		})
	}
}

// networkReturn is enough for the nodes to trust a network again.
const networkReturn = 10 * time.Second

// isolate cuts a node off from the others, while hosts still reach it.
func (s *testCluster) isolate(n *lab.ClusterNode) {
	s.Harmed[n] = true
	other := s.Others(n)[0]
	s.survive("isolation of "+n.Name, lostServerBar, s.Others(n), func() { s.Check(n.Isolate(s.Ctx)) })
	s.awaitStruckOut(other, n)
	before := s.hosts.acknowledgedThrough(n)
	time.Sleep(s.lease)
	s.awaitWrites(other)
	if more := s.hosts.acknowledgedThrough(n) - before; more > 0 {
		s.T.Errorf("the isolated node has acknowledged %d writes", more)
	}
	s.Check(n.Reconnect(s.Ctx))
}

func (s *testCluster) powerOffSecondary() {
	primary, secondary := s.roles()
	s.survive("power-off of the secondary", lostServerBar, s.Others(secondary), func() { s.powerOff(secondary) })
	s.awaitStruckOut(primary, secondary)
	s.awaitCopy(primary, secondary, api.CopyOffline)
}

func (s *testCluster) kill(n *lab.ClusterNode) {
	s.Harmed[n] = true
	s.survive("kill -9 of lunard on "+n.Name, lostServerBar, s.Others(n), n.Kill)
}

// freeze stops lunard, but neither its guard nor its gate process.
func (s *testCluster) freeze(n *lab.ClusterNode) {
	s.Harmed[n] = true
	s.survive("SIGSTOP of lunard on "+n.Name, lostServerBar, s.Others(n), func() { s.Check(n.Freeze(s.Ctx)) })
	n.Thaw()
}

// suspend stops a whole kernel until the other node has taken over. It then wakes up as a primary with writes in hand.
func (s *testCluster) suspend(n *lab.ClusterNode) {
	s.Harmed[n] = true
	s.survive("a standstill of the kernel of "+n.Name, lostServerBar, s.Others(n), n.Suspend)
	s.awaitStruckOut(s.Others(n)[0], n)
	n.Resume()
}

// restart stops lunard in an orderly way. The step's end starts it again.
func (s *testCluster) restart(n *lab.ClusterNode) {
	s.Harmed[n] = true
	s.survive("an orderly stop of "+n.Name, plannedBar, s.Others(n), func() { s.Check(n.Stop()) })
}

func (s *testCluster) reboot(n *lab.ClusterNode) {
	s.restart(n)
	s.pause("power-off after the orderly stop", plannedBar, s.Others(n), func() { s.powerOff(n) })
}

// cutLinkUnderLoad queues more writes than the link's send buffer holds, so the gate's sender blocks.
func (s *testCluster) cutLinkUnderLoad() {
	const (
		region  = 16 * mib
		streams = 4
	)
	primary, secondary := s.roles()
	s.bulk(primary, "write", 0x40, streams*region) // an allocation would wait for the log
	received := s.received(secondary)
	ctx, cancel := context.WithCancel(s.Ctx)
	var writing sync.WaitGroup
	defer writing.Wait()
	defer cancel()
	for i := range int64(streams) {
		var round []string
		for at := i * region; at < (i+1)*region; at += 2 * mib {
			round = append(round, fmt.Sprintf("aio_write -q -P 0x41 %d 2M", bulkAt+at))
		}
		commands := slices.Repeat(append(round, "aio_flush"), 200)
		writing.Go(func() { _, _ = lab.QemuIO(ctx, primary.URL(lab.ClusterTarget), commands...) }) // until cancelled
	}
	s.Await("the large writes", func() error {
		if s.received(secondary) < received+region {
			return errors.New("they have not begun")
		}
		return nil
	})
	s.survive("a cut of the link under large writes", lostServerBar, s.Nodes, func() {
		s.Check(secondary.CutMirrorLink(s.Ctx))
		s.awaitStruckOut(primary, secondary)
		cancel()
	})
	s.Check(secondary.RestoreMirrorLink(s.Ctx))
}
