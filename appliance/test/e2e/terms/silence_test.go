package terms

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// silenceLimit is the RecallTimeout of the tests that wait for it.
const silenceLimit = 3 * time.Second

// recordFencing begins a term in which fencing fails, and returns the nodes for which it is tried.
func (s *stallingSAN) recordFencing(arrayDown func() bool) chan protocol.NodeID {
	fenced := make(chan protocol.NodeID, len(s.nodes))
	s.configure = func(o *coordinator.Options) {
		o.RecallTimeout = silenceLimit
		o.ArrayDown = arrayDown
		o.Fence = func(ctx context.Context, node protocol.NodeID) error {
			fenced <- node
			<-ctx.Done()
			return ctx.Err()
		}
	}
	s.must(s.elected.Handover(ctx))
	s.beginTerm(0)
	return fenced
}

func (s *stallingSAN) expectNoFencing(fenced chan protocol.NodeID) {
	s.t.Helper()
	select {
	case node := <-fenced:
		s.t.Errorf("%s is fenced", node)
	case <-time.After(silenceLimit + time.Second):
	}
}

// TestSlowHandoverFencesNobody holds the sync with which a handover begins, while the nodes follow no coordinator.
func TestSlowHandoverFencesNobody(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newStallingSAN(t, 2)
	fenced := s.recordFencing(nil)
	s.image("a", false)
	s.disk.Set(t, faultdisk.Faults{HoldWrites: stalledMark})
	root, err := s.elected.MountFD()
	s.must(err)
	err = os.WriteFile(fmt.Sprintf("/proc/self/fd/%d/dirty", root.Fd()), stalledData(), 0o600)
	s.must(errors.Join(err, root.Close()))

	handedOver := inBackground(func() error { return s.elected.Handover(ctx) })
	eventually.True(t, "the disk to hold the sync", func() bool { return s.disk.Outcome(t).Matched > 0 })
	for _, n := range s.nodes {
		n.vol.Orphan()
	}
	s.expectNoFencing(fenced)
	s.release()
	s.must(<-handedOver)
}

// TestSilentNodeIsFencedAfterAnArrayPause also checks that the coordinator never fences its own silent node.
func TestSilentNodeIsFencedAfterAnArrayPause(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newStallingSAN(t, 2)
	var down atomic.Bool
	fenced := s.recordFencing(down.Load)
	s.image("a", false)
	down.Store(true)
	for _, n := range s.nodes {
		n.vol.Orphan()
	}
	s.expectNoFencing(fenced)
	down.Store(false)
	eventually.True(t, "a node to be fenced", func() bool { return len(fenced) > 0 })
	time.Sleep(overtakeTime)
	if node := <-fenced; node != s.nodes[1].name || len(fenced) > 0 {
		t.Errorf("%s and %d more nodes are fenced", node, len(fenced))
	}
}

// TestNoWriteWaitsForANodeThatReportsNoStalls has a member of release 0.8 that is slow to acknowledge a term.
// Until 0.10: only release 0.8 behaves that way.
func TestNoWriteWaitsForANodeThatReportsNoStalls(t *testing.T) {
	s := newSAN(t, 2, filesystem.XFS)
	s.beginTerm(0)
	n := s.nodes[0]
	n.create("a", mib)
	im := n.open("a")
	s.must(n.write(im, pattern(block, 1), 0))
	s.must(s.elected.Handover(ctx))
	next := s.elect(0)
	s.must(n.vol.Follow(ctx, next.linkFor(0)))
	next.ExpectNoStalls(s.nodes[1].name)
	time.Sleep(protocol.UnknownGrace + overtakeTime)
	s.must(n.write(im, pattern(block, 2), 0))
	s.must(s.nodes[1].vol.Follow(ctx, next.linkFor(1)))
}

// TestNoWriteWaitsForANodeThatWentOffline closes images on a node that no longer follows its coordinator.
func TestNoWriteWaitsForANodeThatWentOffline(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newSAN(t, 2, filesystem.XFS)
	s.beginTerm(0)
	stays, leaves := s.nodes[0], s.nodes[1]
	var closes []func(context.Context) error
	for _, path := range []string{"orphan", "offline"} {
		stays.create(path, mib)
		im, err := leaves.vol.OpenImage(ctx, path)
		s.must(err)
		leaves.untilDirect(im, pattern(block, 1), 0)
		closes = append(closes, im.Close)
	}
	orphan, offline := stays.open("orphan"), stays.open("offline")
	leaves.vol.Orphan()
	s.must(closes[0](ctx))
	leaves.vol.GoOffline()
	s.must(closes[1](ctx))
	leaves.vol.SendDetaches(ctx, s.elected.linkFor(1))
	time.Sleep(protocol.UnknownGrace + retryAfter)
	s.must(stays.write(orphan, pattern(block, 2), 0))
	s.must(stays.write(offline, pattern(block, 2), 0))
}

// longSilentCoordinator has answered, but its node was last heard a whole grace period ago.
type longSilentCoordinator struct{ remoteCoordinator }

func (longSilentCoordinator) LastHeard() time.Time { return time.Now().Add(-protocol.UnknownGrace) }

func (longSilentCoordinator) HeardEarlier() time.Time { return time.Now() }

// lateNoticeCoordinator announces a silent node when told ends. The notice has been under way for a whole grace period.
type lateNoticeCoordinator struct {
	remoteCoordinator
	told  context.Context //nolint:containedctx // a signal
	image protocol.ImageID
}

func (lateNoticeCoordinator) LastHeard() time.Time { return time.Now() }

func (c lateNoticeCoordinator) HeardEarlier() time.Time {
	if c.told.Err() == nil {
		return time.Now()
	}
	return time.Now().Add(-protocol.UnknownGrace)
}

func (c lateNoticeCoordinator) ExchangeStalls(
	ctx context.Context, node protocol.NodeID, r protocol.StallReport,
) (protocol.StallNotice, error) {
	if r.Known == math.MaxUint64 {
		<-ctx.Done()
		return protocol.StallNotice{}, ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.told, cancel)()
	if notice, err := c.remoteCoordinator.ExchangeStalls(ctx, node, r); c.told.Err() == nil {
		return notice, err
	}
	return protocol.StallNotice{Version: math.MaxUint64, Unknown: []protocol.ImageID{c.image}}, nil
}

// TestGraceCountsFromTheLastContact loses a coordinator that may have known of a silent node for all of that time, or
// hears of that node only then.
func TestGraceCountsFromTheLastContact(t *testing.T) {
	loopdev.NeedsDirect(t)
	t.Run("a lost coordinator", func(t *testing.T) { testGraceIsOver(t, false) })
	t.Run("a late notice", func(t *testing.T) { testGraceIsOver(t, true) })
}

func testGraceIsOver(t *testing.T, byNotice bool) {
	s := newSAN(t, 2, filesystem.XFS)
	s.beginTerm(0)
	n := s.nodes[1]
	n.create("a", mib)
	im := n.open("a")
	s.must(s.elected.Handover(ctx))
	next := s.elect(0)
	s.must(s.nodes[0].vol.Follow(ctx, next.linkFor(0)))
	remote := remoteCoordinator{next.Coordinator, next.Coordinator}
	told, endGrace := context.WithCancel(t.Context())
	defer endGrace()
	if byNotice {
		s.must(n.vol.Follow(ctx, lateNoticeCoordinator{remote, told, im.ID()}))
	} else {
		s.must(n.vol.Follow(ctx, longSilentCoordinator{remote}))
	}
	n.untilDirect(im, pattern(block, 1), 0)
	if endGrace(); !byNotice {
		n.vol.Orphan()
	}
	time.Sleep(overtakeTime)
	written := inBackground(func() error { return n.write(im, pattern(block, 2), 0) })
	select {
	case err := <-written:
		t.Fatal("a write has not waited for a coordinator:", err)
	case <-time.After(overtakeTime):
	}
	s.must(n.vol.Follow(ctx, next.linkFor(1)))
	s.must(<-written)
}
