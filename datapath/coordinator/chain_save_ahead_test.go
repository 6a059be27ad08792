package coordinator_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// A write of streamStart bytes and a write of one unit make the coordinator save firstWindow.
const (
	streamStart  = 4 * mib
	streamedSize = 6 * mib
)

var firstWindow = layout.Range{Off: streamStart + savedUnit, Len: 4 * savedUnit}

func (o *attachedImage) awaitSavesAhead(t *testing.T) {
	t.Helper()
	eventually.True(t, "the end of the saves ahead", func() bool { return !o.v.IsSavingAhead(o.call) })
}

// stream writes that part of content unit by unit.
func (o *attachedImage) stream(t *testing.T, content []byte, off, end int64) {
	t.Helper()
	for ; off < end; off += savedUnit {
		o.write(t, content[off:min(end, off+savedUnit)], off)
		o.awaitSavesAhead(t)
	}
}

// holdFirstWindow writes the start of content, and returns while the save of firstWindow waits for release.
func (o *attachedImage) holdFirstWindow(t *testing.T, content []byte) (release func()) {
	t.Helper()
	var reached atomic.Bool
	released := make(chan struct{})
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	o.v.OnStep(func(step string) {
		if step == "saving ahead" {
			reached.Store(true)
			<-released
		}
	})
	o.write(t, content[:streamStart], 0)
	o.write(t, content[streamStart:firstWindow.Off], streamStart)
	eventually.True(t, "the save ahead", reached.Load)
	return release
}

// changedSince returns the bytes by which a new snapshot seems to differ from that one.
func (v *chainVolume) changedSince(t *testing.T, name string) int64 {
	t.Helper()
	v.takeSnapshot(t, "after-"+name, "a")
	changed, err := v.Diff(ctx, "a", name, "after-"+name)
	mustSucceed(t, err)
	return layout.Ranges(changed).Bytes()
}

func TestChainSavesAheadOfASequentialWriter(t *testing.T) {
	t.Parallel()
	const size, written = 24*mib + 4096, 20 * mib
	v := newChainVolume(t)
	old, content := pattern(size, 1), pattern(size, 2)
	a := v.filledImage(t, old)
	v.takeSnapshot(t, "s", "a")
	var saves atomic.Int64
	v.OnStep(func(step string) {
		if step == "old data written" {
			saves.Add(1)
		}
	})
	a.stream(t, content, 0, written)
	if n := saves.Load(); n > written/savedUnit/2 {
		t.Errorf("%d units have needed %d saves", written/savedUnit, n)
	}
	if n := v.changedSince(t, "s"); n < written || n > written+written/16 {
		t.Errorf("%d bytes were written, and %d count as changed", written, n)
	}
	last := pattern(size, 3)
	a.stream(t, last, 18*mib, size) // its window exceeds the image
	wantBytes(t, "the image", a.read(t, 0, size), slices.Concat(content[:18*mib], last[18*mib:]))
	v.wantSnapshot(t, "s", old)
	v.wantSnapshot(t, "after-s", slices.Concat(content[:written], old[written:]))
}

func TestChainSavesNothingAheadOnAFullVolume(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(streamedSize, 1))
	v.takeSnapshot(t, "s", "a")
	content := pattern(streamedSize, 2)
	release := a.holdFirstWindow(t, content)
	const left = 40 * mib // the floor and a part of the margin
	filler := protocol.CreateOptions{Size: (v.freeBytes(t) - left) &^ (mib - 1), Thick: true}
	mustSucceed(t, v.Create(ctx, v.meta(), "filler", filler))
	release()
	a.awaitSavesAhead(t)
	if n := v.changedSince(t, "s"); n != firstWindow.Off {
		t.Errorf("%d bytes were written, and %d saved", firstWindow.Off, n)
	}
}

func TestChainSavesNothingAheadForTheNextSnapshot(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(streamedSize, 1))
	v.takeSnapshot(t, "s", "a")
	content := pattern(streamedSize, 2)
	release := a.holdFirstWindow(t, content)
	v.takeSnapshot(t, "next", "a")
	release()
	a.awaitSavesAhead(t)
	a.stream(t, content, firstWindow.End(), firstWindow.End()+savedUnit) // begins a new stream
	if n := v.changedSince(t, "next"); n != savedUnit {
		t.Errorf("one unit was written, and %d bytes saved", n)
	}
}

func TestChainSaveAheadMeetsABadSector(t *testing.T) {
	v, disk := newFaultyChainVolume(t)
	old, content := pattern(streamedSize, 1), pattern(streamedSize, 2)
	a := v.filledImage(t, old)
	v.takeSnapshot(t, "s", "a")
	bad := firstWindow.End() - savedUnit
	v.inRoot(t, func(root string) error {
		f, err := os.Open(root + "/a")
		if err != nil {
			return err
		}
		defer f.Close()
		extents, err := filesystem.Extents(f, layout.Range{Off: bad, Len: layout.Sector})
		if err == nil {
			disk.Set(t, faultdisk.Faults{Unreadable: extents[0].DevOff + bad - extents[0].FileOff})
		}
		return err
	})
	a.holdFirstWindow(t, content)()
	a.awaitSavesAhead(t)
	var windows atomic.Int64
	v.OnStep(func(step string) {
		if step == "saving ahead" {
			windows.Add(1)
		}
	})
	a.stream(t, content, firstWindow.Off, bad)
	if s := v.listed(t, "s"); s.BadBlock || s.Damaged != "" {
		t.Errorf("before a write to the bad sector: %+v", s)
	}
	a.stream(t, content, bad, streamedSize)
	wantBytes(t, "the image", a.read(t, 0, streamedSize), content)
	if n := windows.Load(); n > 0 {
		t.Errorf("%d windows have followed the failed one", n)
	}
	disk.Set(t, faultdisk.Faults{})
	v.wantSnapshot(t, "s", old)
	v.takeSnapshot(t, "next", "a")
	a.holdFirstWindow(t, old)() // a new layer is saved ahead again
}

func TestClosingDuringASaveAheadLogsNoWarning(t *testing.T) {
	t.Parallel()
	log, err := os.Create(t.TempDir() + "/log")
	must(t, err)
	defer log.Close()
	v := newChainVolume(t)
	v.nextTerm(t, func(o *coordinator.Options) { o.Log = slog.New(slog.NewTextHandler(log, nil)) })
	a := v.filledImage(t, pattern(streamedSize, 1))
	v.takeSnapshot(t, "s", "a")
	release := a.holdFirstWindow(t, pattern(streamedSize, 2))
	isSaving := v.WatchSavingAhead(a.call)
	v.detach(t, a)
	release()
	eventually.True(t, "the end of the save ahead", func() bool { return !isSaving() })
	if text, err := os.ReadFile(log.Name()); err != nil || bytes.Contains(text, []byte("cannot save ahead")) {
		t.Errorf("the log has %q: %v", text, err)
	}
}

// The power fails at each write and flush of a save ahead, and of the writes that rely on it.
func TestChainSurvivesPowerCutsWhileSavingAhead(t *testing.T) {
	v, disk := newFaultyChainVolume(t)
	old := pattern(streamedSize, 1)
	a := v.filledImage(t, old)
	for cut := 1; cut <= 8; cut++ {
		name, content := fmt.Sprint("s", cut), pattern(streamedSize, byte(1+cut))
		v.takeSnapshot(t, name, "a")
		release := a.holdFirstWindow(t, content)
		mustSucceed(t, v.Flush(ctx, a.call))
		disk.Set(t, faultdisk.Faults{CutAt: cut, Seed: uint64(cut), WholePages: true})
		release()
		a.awaitSavesAhead(t)
		durable := firstWindow.Off
		for v.Write(ctx, a.call, aligned(content[durable:][:savedUnit]), durable, true) == nil {
			durable += savedUnit
		}
		v.endOnDeadDisk(t)
		disk.Set(t, faultdisk.Faults{})
		o := v.options(v.Epoch() + 1)
		o.Engine = v.engine
		v.volume = mountWith(t, v.dev, o)
		a = v.attach(t, "a")
		got, untouched := a.read(t, 0, streamedSize), durable+savedUnit
		if !bytes.Equal(got[:durable], content[:durable]) || !bytes.Equal(got[untouched:], old[untouched:]) {
			t.Fatalf("cut %d: the image is wrong", cut)
		}
		v.wantSnapshot(t, name, old)
		a.write(t, content, 0)
		v.wantSnapshot(t, name, old)
		if v.dropSnapshot(t, name); len(v.chainFiles(t, "*")) > 0 {
			t.Fatalf("cut %d: the chain is left", cut)
		}
		old = content
	}
}
