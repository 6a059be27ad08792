package drbd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// growDisk extends the node's disk to size bytes.
func (s *testNode) growDisk(size int64) {
	s.t.Helper()
	file := readAttribute("/sys/block/" + s.disk.Path[len("/dev/"):] + "/loop/backing_file")
	must(s.t, errors.Join(os.Truncate(file, size), s.disk.Grow()))
}

func TestMarkedCopiesResyncOnlyWhatWasWritten(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	a, b := newPlainMirror(t)
	for _, s := range []*testNode{a, b} {
		must(t, errors.Join(s.Disconnect(ctx), s.Down(ctx), s.CreateMetadata(ctx, s.disk.Path)))
		must(t, s.MarkEqual(ctx, s.disk.Path, s.size, 0x1235))
		s.up()
	}
	a.agree.Store(true)
	must(t, write(a.serve(), 1<<20, 7))
	if own, other := a.state().OutOfSync, b.state().OutOfSync; own != 4096 || other != 0 {
		t.Errorf("the bitmaps have %d and %d bytes, want only the block that was written", own, other)
	}
	a.connect(false)
	must(t, b.Outdate(ctx))
	b.connect(true)
	a.awaitInSync()
	if got := b.state().Received; !b.holds(1<<20, 7) || got > 1<<20 {
		t.Errorf("the second copy lacks the write, or has received %d bytes for it", got)
	}
}

func TestVerifyCountsWhatDiffers(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, b := newPlainMirror(t)
	a.serve()
	must(t, errors.Join(a.SetResyncLimit(t.Context(), MinResyncLimit), a.SetResyncLimit(t.Context(), MaxResyncLimit)))
	for round, want := range []int64{0, 4096} {
		must(t, a.Verify(t.Context()))
		a.awaitInSync()
		if got := a.state().OutOfSync; got != want {
			t.Errorf("round %d: %d bytes differ, want %d", round, got, want)
		}
		must(t, write(openDevice(t, b.disk.Path), 2<<20, 9))
	}
}

func TestGrowUnderAnOpenFront(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	a, b := newPlainMirror(t)
	front, closed := a.serve(), b.front()
	const larger = 3 * diskSize
	size := DataSize(larger)
	a.growDisk(larger)
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if a.Resize(brief, size) == nil {
		t.Error("the mirror has grown beyond the second disk")
	}
	a.await("the attempt's resync", func(s State) bool { return s.Connection == Connected && s.OutOfSync == 0 })
	b.growDisk(larger)
	if _, got, err := b.AttachedDisk(); err != nil || got != larger {
		t.Errorf("the disk has %d bytes: %v", got, err)
	}
	must(t, errors.Join(a.Resize(ctx, size), a.GrowFront(size), b.GrowFront(size), a.GrowFront(diskSize)))
	must(t, write(front, size-4096, 3))
	a.await("the resync of the new space", func(s State) bool { return s.Connection == Connected && s.OutOfSync == 0 })
	if got, _ := closed.Size(); got != size || !b.holds(size-4096, 3) {
		t.Errorf("the closed front has %d bytes, or the second copy lacks the write", got)
	}
	refused(t, write(closed, 0, 4), "input/output error")
}

func TestFrontPassesFlushesOnlyToADiskWithACache(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, b := newPlainMirror(t)
	attribute := "/sys/block/" + filepath.Base(a.disk.Path) + "/queue/write_cache"
	front := a.serve()
	must(t, a.closeFront())
	for _, mode := range []string{"write through", "write back"} {
		must(t, errors.Join(os.WriteFile(attribute, []byte(mode), 0), a.OpenFront(), a.RefreshFront()))
		if m, err := a.volumeFront().State(); err != nil || !m.Open || m.Flushless != (mode == "write through") {
			t.Errorf("the disk is %q, and the front %+v: %v", mode, m, err)
		}
		must(t, errors.Join(write(front, 0, 1), write(front, a.size-4096, 2), front.Discard(0, 1<<20)))
		if !b.holds(0, 0) || !b.holds(a.size-4096, 2) {
			t.Errorf("%s: the second copy lacks the write or the discard", mode)
		}
	}
}

func TestFrontFollowsTheRequestLimit(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	a, b := newPlainMirror(t)
	a.agree.Store(true)
	must(t, os.WriteFile("/sys/block/"+filepath.Base(a.disk.Path)+"/queue/write_cache", []byte("write through"), 0))
	must(t, errors.Join(a.Disconnect(ctx), b.Disconnect(ctx), a.Down(ctx), a.CreateMetadata(ctx, a.disk.Path)))
	must(t, errors.Join(b.Down(ctx), b.CreateMetadata(ctx, b.disk.Path), b.Up(ctx, b.disk.Path, b.size)))
	must(t, errors.Join(a.Up(ctx, a.disk.Path, a.size), a.ForcePromote(ctx)))
	a.front()
	must(t, a.OpenFront())
	m, err := a.volumeFront().State()
	must(t, err)
	alone := ioLimit(m.Number)
	a.connect(false)
	b.connect(false)
	a.awaitInSync()
	must(t, a.RefreshFront())
	if now, limit := ioLimit(m.Number), ioLimit(unix.Mkdev(major, uint32(a.Minor))); now <= alone || now != limit {
		t.Errorf("the front takes %d KiB alone and %d KiB connected, and DRBD %d KiB", alone, now, limit)
	}
}

func TestResizeDoesNotWaitForALostPeer(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, b := newPlainMirror(t)
	a.agree.Store(true)
	a.serve()
	a.growDisk(2 * diskSize) // the peer's disk stays small, so Resize waits
	resized := make(chan error, 1)
	go func() { resized <- a.Resize(t.Context(), DataSize(2*diskSize)) }()
	eventually.True(t, "the new size", func() bool {
		text, _ := drbdsetup(t.Context(), "show", fmt.Sprint(a.Minor))
		return len(resized) > 0 || strings.Contains(text, fmt.Sprintf("%ds;", DataSize(2*diskSize)/sectorSize))
	})
	must(t, b.Disconnect(t.Context()))
	refused(t, <-resized, "the peer is not connected")
}

func TestAllowSizeNeverShrinks(t *testing.T) {
	loopdev.NeedsDirect(t)
	ctx := t.Context()
	_, b := newPlainMirror(t)
	before, err := b.Size()
	must(t, errors.Join(err, b.Disconnect(ctx), b.AllowSize(ctx, before-1<<20)))
	if now, err := b.Size(); err != nil || now != before {
		t.Errorf("the copy had %d bytes, and has %d: %v", before, now, err)
	}
}

func TestMetadataFollowsADiskThatGrewWhileDetached(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, larger := range []int64{diskSize + 8192, 300 << 20} { // the first overlaps, the second has a longer bitmap
		t.Run(fmt.Sprint(larger), func(t *testing.T) {
			ctx := t.Context()
			a, b := newPlainMirror(t)
			a.agree.Store(true)
			front := a.serve()
			must(t, errors.Join(b.Disconnect(ctx), write(front, 5<<20, 6), a.Abandon(ctx), a.Disconnect(ctx), a.Down(ctx)))
			before, err := SuperblockOf(a.disk.Path)
			behind, peerErr := SuperblockOf(b.disk.Path)
			must(t, errors.Join(err, peerErr))
			if !before.IsAheadOf(behind) || behind.IsAheadOf(before) || before.DiskID == behind.DiskID {
				t.Errorf("the superblocks are %+v and %+v", before, behind)
			}
			a.growDisk(larger)
			disk := openDevice(t, a.disk.Path)
			refused(t, MoveMetadata(disk, diskSize-4096), "no mirror metadata")
			must(t, MoveMetadata(disk, diskSize))
			a.up()
			if after, err := SuperblockOf(a.disk.Path); err != nil || after.DiskID != before.DiskID {
				t.Errorf("the disk's ID has changed: %+v, %v", after, err)
			}
			if got := a.state().OutOfSync; got != 4096 {
				t.Errorf("the bitmap has %d bytes, want the one block that the peer lacks", got)
			}
			a.connect(false)
			b.connect(false)
			b.await("the resync", func(s State) bool { return s.Connection == Connected && b.holds(5<<20, 6) })
		})
	}
}
