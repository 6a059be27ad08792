package datapath

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// stalledRead is the length of the read that a stallingLane keeps from the disk.
const stalledRead = 3 * 4096

// stallingLane passes a function that submits each read of stalledRead bytes to stalled.
type stallingLane struct {
	*uring.Ring
	stalled chan func()
}

func (l stallingLane) Submit(op *uring.Op) {
	if op.Code != uring.Read || len(op.Buf) != stalledRead {
		l.Ring.Submit(op)
		return
	}
	l.stalled <- func() { _ = l.Post(func() { l.Ring.Submit(op) }) }
}

// slowDiskNode is a node with a read at the start of an image that its disk does not answer.
type slowDiskNode struct {
	*node
	other  *neighbour
	fenced atomic.Bool
	answer func() // lets the read end
}

const (
	shortAnswerTimeout = 200 * time.Millisecond
	shortRecallTimeout = 5 * time.Second // a busy machine answers a recall within it
)

func startWithStalledRead(t *testing.T, remote bool, slowDisk time.Duration) *slowDiskNode {
	s, stalled := &slowDiskNode{}, make(chan func(), 1)
	lanes := wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return stallingLane{r, stalled} })
	s.node = start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, lanes, func(n *node) {
		n.remote, n.term.Lanes = remote, nil
		n.term.AnswerTimeout, n.term.RecallTimeout = shortAnswerTimeout, shortRecallTimeout
		n.term.SlowDiskTimeout = slowDisk
		n.term.Fence = func(context.Context, protocol.NodeID) error {
			s.fenced.Store(true)
			return errors.New("no proof")
		}
	})
	im := s.create("a.img", 8*mib)
	s.other = s.openAsNeighbour("a.img")
	s.other.write(pattern(mib, 1), 0)
	s.awaitGrant(im, 0)
	ended := inBackground(func() error { _, err := im.ReadAt(make([]byte, stalledRead), 0); return err })
	submit := <-stalled
	var answered atomic.Bool
	s.answer = func() {
		if !answered.Swap(true) {
			submit()
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}
	}
	t.Cleanup(s.answer)
	return s
}

func (s *slowDiskNode) unmapInBackground() chan error {
	return inBackground(func() error { return s.coord.Unmap(ctx, s.other.call, []layout.Range{{Len: mib}}) })
}

func TestSlowDiskIsNoDeadNode(t *testing.T) {
	for name, remote := range map[string]bool{"coordinator": false, "other node": true} {
		t.Run(name, func(t *testing.T) {
			s := startWithStalledRead(t, remote, time.Minute)
			unmapped := s.unmapInBackground()
			select {
			case err := <-unmapped:
				t.Fatalf("the unmap did not wait for the read: %v", err)
			case <-time.After(shortRecallTimeout + 5*shortAnswerTimeout):
			}
			s.answer()
			select {
			case err := <-unmapped:
				if err != nil || s.fenced.Load() {
					t.Errorf("unmap: %v; fenced: %t", err, s.fenced.Load())
				}
			case <-time.After(30 * time.Second):
				t.Fatal("the recall goes on after the read has ended")
			}
		})
	}
}

func TestDiskThatNeverAnswersGetsItsNodeFenced(t *testing.T) {
	s := startWithStalledRead(t, true, 2*time.Second)
	unmapped := s.unmapInBackground()
	eventually.True(t, "a try to fence the node", s.fenced.Load)
	s.answer()
	if err := <-unmapped; err != nil {
		t.Error(err)
	}
}

// One slow I/O must not hold a whole image for a snapshot that has been given up.
func TestSnapshotThatGivesUpFreesItsImage(t *testing.T) {
	s := startWithStalledRead(t, true, time.Minute)
	brief, cancel := context.WithTimeout(ctx, shortRecallTimeout)
	defer cancel()
	meta := protocol.Meta{Key: protocol.NewKey(), Epoch: 1}
	if _, err := s.coord.Snapshot(brief, meta, "s", []string{"a.img"}); !errors.Is(err, coordinator.ErrRecall) {
		t.Fatalf("snapshot: %v", err)
	}
	patient, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	if err := s.coord.Write(patient, s.other.call, pattern(4096, 2), 0, false); err != nil {
		t.Errorf("overwrite: %v", err)
	}
	unmapped := s.unmapInBackground()
	select {
	case err := <-unmapped:
		t.Fatalf("an unmap did not wait for the read: %v", err)
	case <-time.After(5 * shortAnswerTimeout):
	}
	s.answer()
	if err := <-unmapped; err != nil || s.fenced.Load() {
		t.Errorf("unmap: %v; fenced: %t", err, s.fenced.Load())
	}
}
