package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
)

// TestFaults has the single faults, through which the volume must go on serving.
func TestFaults(t *testing.T) {
	skipUnlessLong(t)
	c := twoServers()
	c.Second = true
	s := newTestCluster(t, c, 30*time.Minute)
	s.serve()
	s.run(
		step{"link", (*testCluster).cutLink},
		step{"link-under-load", (*testCluster).cutLinkWithFullBuffer},
		step{"slow-secondary", (*testCluster).slowSecondaryDown},
		step{"slow-trim", (*testCluster).trimSlowly}, // DRBD's timer stays armed for the long timeout once more
		step{"flushes", (*testCluster).stopSecondaryUnderFlushes},
		step{"one-network", (*testCluster).cutEachNetwork},
		step{"silent-network", (*testCluster).silenceEachNetwork},
		step{"isolate-primary", onPrimary((*testCluster).isolate)},
		step{"isolate-secondary", onSecondary((*testCluster).isolate)},
		step{"primary-disk", onPrimary((*testCluster).failDisk)},
		step{"secondary-disk", onSecondary((*testCluster).failDisk)},
		step{"quick-return", (*testCluster).returnBeforeTheThaw},
		step{"frozen-disk", (*testCluster).failDiskWhileFrozen},
		step{"secondary-off", (*testCluster).powerOffSecondary},
		step{"kill-secondary", onSecondary((*testCluster).kill)},
		step{"freeze-primary", onPrimary((*testCluster).freeze)},
		step{"suspend-primary", onPrimary((*testCluster).suspend)},
		step{"restart-primary", onPrimary((*testCluster).restart)},
		step{"restart-secondary", onSecondary((*testCluster).restart)},
		step{"restart-witness", func(s *testCluster) { s.keepingBothCurrent(func() { s.restart(s.Witness) }) }},
		step{"reboot-primary", onPrimary((*testCluster).reboot)},
		step{"reboot-secondary", onSecondary((*testCluster).reboot)},
		step{"off-after-trim", (*testCluster).powerOffAfterTrim},
		step{"kill-after-trim", (*testCluster).killAfterTrim})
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
	promotions := s.kernelCount(secondary, promotion)
	s.pause("a cut of the mirror's link", lostServerBar, s.Nodes, func() { s.check(secondary.CutMirrorLink(s.ctx)) })
	s.awaitStruckOut(primary, secondary)
	s.refused("a move to the stale copy", s.Move(s.ctx, secondary), "copy")
	_, err := secondary.API.DrainNode(s.ctx, primary.Name)
	s.refused("a drain of the last current copy", err, "copy")
	s.awaitWrites(s.Nodes...)
	if s.kernelCount(secondary, promotion) != promotions {
		s.t.Error("the stale copy was promoted")
	}
	s.check(secondary.RestoreMirrorLink(s.ctx))
}

// stopSecondaryUnderFlushes freezes the primary while flushes are in flight, which DRBD would never complete.
func (s *testCluster) stopSecondaryUnderFlushes() {
	primary, secondary := s.roles()
	// The hang needs a flush that completes just during the freeze, so the load below seldom meets it.
	_, err := primary.Run(s.ctx, "grep", "-x", "write through", "/sys/block/dm-0/queue/write_cache")
	s.check(err)
	s.diskOf(primary).Slow(20 * time.Millisecond)
	defer s.diskOf(primary).Slow(0)
	ctx, cancel := context.WithTimeout(s.ctx, waitLimit)
	defer cancel()
	flushed := make(chan error, 1)
	go func() {
		_, err := primary.Host.Shell(ctx, `while ((SECONDS < 5)); do sync $(yes /dev/dm-0 | head -n 100); done`)
		flushed <- err
	}()
	s.awaitWrites(s.Nodes...)
	s.harmed[secondary] = true
	s.check(secondary.Stop())
	s.awaitStruckOut(primary, secondary)
	s.check(<-flushed)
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
				s.check(cut(primary.Host, s.ctx, network))
				time.Sleep(2 * s.lease) // longer than DRBD waits for its peer
			})
			s.check(restore(primary.Host, s.ctx, network))
			time.Sleep(networkReturn)
		})
	}
}

// networkReturn is enough for the nodes to trust a network again.
const networkReturn = 10 * time.Second

// isolate cuts a node off from the others, while hosts still reach it.
func (s *testCluster) isolate(n *lab.ClusterNode) {
	s.harmed[n] = true
	other := s.Others(n)[0]
	s.pause("isolation of "+n.Name, lostServerBar, s.Others(n), func() { s.check(n.Isolate(s.ctx)) })
	s.awaitStruckOut(other, n)
	before := s.hosts.acknowledgedThrough(n)
	time.Sleep(s.lease)
	s.awaitWrites(other)
	if more := s.hosts.acknowledgedThrough(n) - before; more > 0 {
		s.t.Errorf("the isolated node has acknowledged %d writes", more)
	}
	s.check(n.Reconnect(s.ctx))
}

// failDisk demands that hosts see no error through either node, and that the disk is used again once it works.
func (s *testCluster) failDisk(n *lab.ClusterNode) {
	other := s.Others(n)[0]
	s.pause("the failure of the disk of "+n.Name, lostServerBar, s.Nodes, func() {
		s.diskOf(n).Fail(true)
		s.awaitStruckOut(other, n)
	})
	s.awaitCopy(other, n, api.CopyFailed)
	s.awaitWrites(s.Nodes...)
	s.diskOf(n).Fail(false)
}

func (s *testCluster) powerOffSecondary() {
	primary, secondary := s.roles()
	s.pause("power-off of the secondary", lostServerBar, s.Others(secondary), func() { s.powerOff(secondary) })
	s.awaitStruckOut(primary, secondary)
	s.awaitCopy(primary, secondary, api.CopyOffline)
}

func (s *testCluster) kill(n *lab.ClusterNode) {
	s.harmed[n] = true
	s.pause("kill -9 of lunard on "+n.Name, lostServerBar, s.Others(n), n.Kill)
}

// freeze stops lunard, but neither its guard nor DRBD.
func (s *testCluster) freeze(n *lab.ClusterNode) {
	s.harmed[n] = true
	s.pause("SIGSTOP of lunard on "+n.Name, lostServerBar, s.Others(n), func() { s.check(n.Freeze(s.ctx)) })
	n.Thaw()
}

// suspend stops a whole kernel until the other node has taken over. It then wakes up as a primary with writes in hand.
func (s *testCluster) suspend(n *lab.ClusterNode) {
	s.harmed[n] = true
	s.pause("a standstill of the kernel of "+n.Name, lostServerBar, s.Others(n), n.Suspend)
	s.awaitStruckOut(s.Others(n)[0], n)
	n.Resume()
}

// restart stops lunard in an orderly way. The step's end starts it again.
func (s *testCluster) restart(n *lab.ClusterNode) {
	s.harmed[n] = true
	s.pause("an orderly stop of "+n.Name, plannedBar, s.Others(n), func() { s.check(n.Stop()) })
}

func (s *testCluster) reboot(n *lab.ClusterNode) {
	s.restart(n)
	s.pause("power-off after the orderly stop", plannedBar, s.Others(n), func() { s.powerOff(n) })
}

func (s *testCluster) cutLinkWithFullBuffer() {
	_, secondary := s.roles()
	cut := func() { s.check(secondary.CutMirrorLink(s.ctx)) }
	s.loseSecondaryWithFullBuffer("a cut of the link under large writes", s.Nodes, func() {}, cut)
	s.check(secondary.RestoreMirrorLink(s.ctx))
}

func (s *testCluster) trim() {
	_, err := s.primary().Ctl(s.ctx, "volume", "repair", lab.ClusterVolume, "--no-check", "--trim")
	s.check(err)
}

// killAfterTrim ends only the secondary's session. Its kernel keeps the copy current.
func (s *testCluster) killAfterTrim() {
	secondary := s.secondary()
	s.keepingBothCurrent(func() {
		s.trim()
		s.kill(secondary)
		time.Sleep(2 * s.lease)
		s.start(secondary)
		s.awaitWhole()
	})
}

// powerOffAfterTrim loses the secondary while DRBD still has the long timeout of a trim.
func (s *testCluster) powerOffAfterTrim() {
	primary, secondary := s.roles()
	usual := s.drbdOptions(primary)
	off := func() {
		if s.drbdOptions(primary) == usual {
			s.t.Error("DRBD has its usual timeout again")
		}
		s.powerOff(secondary)
	}
	s.loseSecondaryWithFullBuffer("power-off of the secondary after a trim", s.Others(secondary), s.trim, off)
}

// loseSecondaryWithFullBuffer calls prepare, and measures the pause that fault causes. It queues more writes than the
// link's send buffer holds, so DRBD's sender blocks.
func (s *testCluster) loseSecondaryWithFullBuffer(what string, through []*lab.ClusterNode, prepare, fault func()) {
	const (
		blocked = `sock_sendmsg time expired`
		region  = 16 * mib
		streams = 4
	)
	primary, secondary := s.roles()
	s.bulk(primary, "write", 0x40, streams*region) // an allocation would wait for the log
	prepare()
	blockages, received := s.kernelCount(primary, blocked), s.received(secondary)
	ctx, cancel := context.WithCancel(s.ctx)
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
	s.await("the large writes", func() error {
		if s.received(secondary) < received+region {
			return errors.New("they have not begun")
		}
		return nil
	})
	s.pause(what, lostServerBar, through, func() {
		fault()
		s.awaitStruckOut(primary, secondary)
		cancel()
	})
	if s.kernelCount(primary, blocked) == blockages {
		s.t.Error("the writes have not blocked DRBD's sender")
	}
}

// trimSlowly has a discard that takes longer on the secondary than a write may.
func (s *testCluster) trimSlowly() {
	primary, secondary := s.roles()
	began := make(chan struct{})
	isDiscard := func(io vdisk.IO) bool { return !io.Flush && io.Length == 0 }
	s.diskOf(secondary).Stall(vdisk.Stall{For: 3 * s.lease, Match: isDiscard, Began: began})
	options := s.drbdOptions(primary)
	s.keepingBothCurrent(func() {
		s.trim()
		s.await("DRBD's usual timeout", func() error { // the discards can outlast the command
			if now, err := primary.Run(s.ctx, "drbdsetup", "show", "all"); err != nil || now != options {
				return errors.Join(err, errors.New(now))
			}
			return nil
		})
	})
	select {
	case <-began:
	default:
		s.t.Error("no discard has reached the secondary's disk")
	}
}

// slowSecondaryDown has a slow disk, whose copy must stay current, and then a disk that hangs.
func (s *testCluster) slowSecondaryDown() {
	primary, secondary := s.roles()
	s.keepingBothCurrent(func() {
		s.diskOf(secondary).Slow(s.lease / 4)
		defer s.diskOf(secondary).Slow(0)
		s.bulk(primary, "write", 0x42, 4*mib)
	})
	s.pause("a hang of the secondary's disk", lostServerBar, s.Nodes, func() {
		s.diskOf(secondary).Slow(4 * s.lease)
		defer s.diskOf(secondary).Slow(0)
		s.awaitStruckOut(primary, secondary)
	})
}
