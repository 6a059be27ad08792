package datapath

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// tardyHolder is another node that is granted all of an image and returns nothing until release.
type tardyHolder struct {
	blocks   sync.Map     // the offsets of the granted blocks, since a range may be granted twice
	granted  atomic.Int64 // their bytes
	recalled atomic.Int32
	released chan struct{}
	release  func()
}

func (h *tardyHolder) Recall(ctx context.Context, _ protocol.Recall) error {
	h.recalled.Add(1)
	select {
	case <-h.released:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *tardyHolder) Publish(g protocol.Grant) {
	for _, e := range g.Extents {
		for off := e.FileOff; off < e.End() && e.State != layout.Withheld; off += 4096 {
			if _, known := h.blocks.LoadOrStore(off, true); !known {
				h.granted.Add(4096)
			}
		}
	}
}

func (n *node) attachTardy(im *volume.Image) *tardyHolder {
	n.t.Helper()
	h := &tardyHolder{released: make(chan struct{})}
	h.release = sync.OnceFunc(func() { close(h.released) })
	g, id, err := n.coord.Attach(ctx, "n3", im.Path(), h)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { h.release(); n.coord.Detach(ctx, g.Call, id) })
	g.Once.Node = "n3"
	eventually.True(n.t, "a grant of the whole image", func() bool {
		for off := int64(0); off < im.Size(); off += protocol.Region {
			if err := n.coord.Read(ctx, g.Call, make([]byte, 512), off); err != nil {
				n.t.Fatal(err)
			}
		}
		return h.granted.Load() >= im.Size()
	})
	return h
}

// writableImage is what an Image and a Unit have in common.
type writableImage interface {
	Write(lane int, p []byte, off int64, fua bool, done func(error))
	Unmap(lane int, off, n int64, done func(error))
	CompareAndWrite(lane int, expect, data []byte, off int64, fua bool, done func(int, error))
	CopyFrom(lane int, src any, srcOff, dstOff, n int64, done func(error))
}

// startRecallingChanges starts each kind of change that needs a recall, each in a region of its own.
// Regions 0 to 3 of the image hold data and 4 to 7 are holes.
func (n *node) startRecallingChanges(c writableImage) map[string]<-chan error {
	all := map[string]<-chan error{}
	for name, do := range map[string]func(lane int, p []byte, done func(error)){
		"first write":   func(lane int, p []byte, done func(error)) { c.Write(lane, p, 6*mib, false, done) },
		"partial write": func(lane int, p []byte, done func(error)) { c.Write(lane, p[:512], 7*mib, false, done) },
		"unmap":         func(lane int, _ []byte, done func(error)) { c.Unmap(lane, 0, 4096, done) },
		"copy":          func(lane int, _ []byte, done func(error)) { c.CopyFrom(lane, c, 3*mib, 4*mib, 4096, done) },
		"compare and write": func(lane int, p []byte, done func(error)) {
			c.CompareAndWrite(lane, make([]byte, len(p)), p, 5*mib, false, func(_ int, err error) { done(err) })
		},
	} {
		all[name] = n.startChange(pattern(4096, 9), do)
	}
	return all
}

// startPatient starts a node whose coordinator waits for a tardyHolder, with an image for
// startRecallingChanges.
func startPatient(t *testing.T, remote bool) (*node, *volume.Image) {
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, func(n *node) {
		n.remote, n.term.AnswerTimeout, n.term.RecallTimeout = remote, time.Minute, time.Minute
	})
	im := n.create("a.img", 8*mib)
	write(t, im, pattern(4*mib, 1), 0)
	// The first copy recalls the whole image.
	err := <-n.startChange(make([]byte, 512), func(lane int, _ []byte, done func(error)) {
		im.CopyFrom(lane, im, mib, 2*mib, 4096, done)
	})
	if err != nil {
		t.Fatal(err)
	}
	return n, im
}

func onEitherNode(t *testing.T, test func(t *testing.T, remote bool)) {
	t.Run("coordinator", func(t *testing.T) { test(t, false) })
	t.Run("remote", func(t *testing.T) { test(t, true) })
}

// awaitLane waits until the changes that were started have begun to count their time.
func (n *node) awaitLane() {
	<-n.startChange(make([]byte, 512), func(_ int, _ []byte, done func(error)) { done(nil) })
}

// outwait lets the changes that wait for h become late, and then ends their wait.
func (h *tardyHolder) outwait(t *testing.T) {
	eventually.True(t, "a recall", func() bool { return h.recalled.Load() > 0 })
	time.Sleep(volume.MaxWriteWait + 100*time.Millisecond)
	h.release()
}

func TestInitiatorsChangeIsNotMadeAfterALongRecall(t *testing.T) {
	onEitherNode(t, func(t *testing.T, remote bool) {
		n, im := startPatient(t, remote)
		before, h := read(t, im, 0, 8*mib), n.attachTardy(im)
		answers := n.startRecallingChanges(volume.Unit{Image: im})
		n.awaitLane()
		h.outwait(t)
		for name, answer := range answers {
			if err := <-answer; !errors.Is(err, volume.ErrLate) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if !bytes.Equal(read(t, im, 0, 8*mib), before) {
			t.Error("a late change was made")
		}
	})
}

// A program has no other path, so its node sends the change again.
func TestProgramsChangeIsMadeAfterALongRecall(t *testing.T) {
	onEitherNode(t, func(t *testing.T, remote bool) {
		n, im := startPatient(t, remote)
		want, h, p := read(t, im, 0, 8*mib), n.attachTardy(im), pattern(4096, 9)
		answers := n.startRecallingChanges(im)
		answers["bytes"] = n.startChange(p, func(lane int, p []byte, done func(error)) {
			im.WriteBytes(lane, p[:3], mib+1, done)
		})
		h.outwait(t)
		for name, answer := range answers {
			if err := <-answer; err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		clear(want[:4096])
		copy(want[mib+1:], p[:3])
		copy(want[4*mib:], want[3*mib:3*mib+4096])
		copy(want[5*mib:], p)
		copy(want[6*mib:], p)
		copy(want[7*mib:], p[:512])
		if !bytes.Equal(read(t, im, 0, 8*mib), want) {
			t.Error("a change was not made")
		}
	})
}

// None of several unmaps begins after its deadline.
func TestBatchOfUnmapsEndsAtItsDeadline(t *testing.T) {
	n, im := startPatient(t, false)
	before, h, unit := read(t, im, 0, 8*mib), n.attachTardy(im), volume.Unit{Image: im}
	first := n.startChange(make([]byte, 512), func(lane int, _ []byte, done func(error)) {
		im.Unmap(lane, 3*mib, 4096, done) // a program's, which may wait longer
	})
	var answers []<-chan error
	for _, off := range []int64{0, 2 * mib} {
		answers = append(answers, n.startChange(make([]byte, 512), func(lane int, _ []byte, done func(error)) {
			unit.Unmap(lane, off, 4096, done)
		}))
	}
	n.awaitLane()
	h.outwait(t)
	if err := <-first; err != nil {
		t.Fatal(err)
	}
	for i, answer := range answers {
		if err := <-answer; !errors.Is(err, volume.ErrLate) {
			t.Errorf("unmap %d: %v", i, err)
		}
	}
	if !bytes.Equal(read(t, im, 0, 3*mib), before[:3*mib]) {
		t.Error("a late unmap was made")
	}
}

// slowDiskLane holds one write back until the test submits it.
type slowDiskLane struct {
	*uring.Ring
	armed *atomic.Bool
	held  chan func()
}

func (l slowDiskLane) Submit(op *uring.Op) {
	if op.Code != uring.Write || !l.armed.CompareAndSwap(true, false) {
		l.Ring.Submit(op)
		return
	}
	l.held <- func() { _ = l.Post(func() { l.Ring.Submit(op) }) }
}

// After the end of an abort the host writes newer data, which the aborted write must not replace.
func TestAbortWaitsForAWriteThatTheCoordinatorHasBegun(t *testing.T) {
	armed, held := new(atomic.Bool), make(chan func(), 1)
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1,
		wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return slowDiskLane{r, armed, held} }),
		func(n *node) { n.remote, n.term.SharedKernel = true, true })
	im := n.create("a.img", mib)
	write(t, im, pattern(4096, 1), 0)
	var aborted atomic.Bool
	unit := volume.Unit{Image: im}
	armed.Store(true)
	answer := n.startChange(pattern(4096, 2), func(lane int, p []byte, done func(error)) {
		unit.For(lane, &aborted)
		unit.Write(lane, p, 0, false, done)
	})
	submit := <-held
	aborted.Store(true)
	if err := n.engine.Ring(0).Post(func() { unit.Cancel(0) }); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-answer:
		submit()
		t.Fatalf("the write has ended while the disk has it: %v", err)
	case <-time.After(volume.MaxWriteWait + time.Second):
	}
	submit()
	if err := <-answer; !errors.Is(err, volume.ErrLate) {
		t.Error(err)
	}
}
