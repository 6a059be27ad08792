package coordinator_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

const (
	thinPiece = 256 << 10 // what a first write allocates
	thinSize  = 10 * mib  // more than one piece of defragmentation
	// crawl is a rate at which the first piece of an image is the last.
	crawl = 128 << 10
)

// autoVolume defragments in the background while it has a rate.
type autoVolume struct {
	chainVolume
	rate     atomic.Int64
	finished chan coordinator.DefragmentProgress
}

func newAutoVolume(t *testing.T, fs filesystem.Type) *autoVolume {
	v := &autoVolume{finished: make(chan coordinator.DefragmentProgress, 16)}
	o := v.options(1)
	v.configure(&o)
	v.volume = mountWith(t, format(t, fs, 400*mib, loopdev.Options{}), o)
	return v
}

func (v *autoVolume) configure(o *coordinator.Options) {
	o.Defragment = coordinator.AutoDefragment{
		Delay: 10 * time.Millisecond, MinExtents: 8,
		Finished: func(_ string, m coordinator.DefragmentProgress) { v.finished <- m },
		Policy: func() coordinator.DefragmentPolicy {
			if rate := v.rate.Load(); rate != 0 {
				return coordinator.DefragmentPolicy{Rate: rate}
			}
			return coordinator.DefragmentPolicy{Pause: "off"}
		},
	}
}

func (v *autoVolume) awaitPass(t *testing.T) coordinator.DefragmentProgress {
	t.Helper()
	eventually.True(t, "the end of a pass", func() bool { return len(v.finished) > 0 })
	return <-v.finished
}

func (v *autoVolume) awaitFirstPiece(t *testing.T, path string) {
	t.Helper()
	v.rate.Store(crawl)
	eventually.True(t, "the first piece", func() bool {
		s := v.Parts().Defragmenter.DefragmentStatus()
		return s.Path == path && s.Done > 0
	})
}

func (v *autoVolume) awaitPause(t *testing.T, why string) {
	t.Helper()
	eventually.True(t, "a pause: "+why, func() bool {
		return strings.Contains(v.Parts().Defragmenter.DefragmentStatus().Waiting, why)
	})
}

// thinImage returns an image whose pieces were allocated in random order, and are half written.
func thinImage(t *testing.T, v *volume, path string) (*attachedImage, []byte) {
	t.Helper()
	o, want := v.image(t, path, thinSize), make([]byte, thinSize)
	for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(thinSize / thinPiece) {
		o.writeBoth(t, want, pattern(thinPiece/2, byte(i)), int64(i)*thinPiece)
	}
	return o, want
}

func (o *attachedImage) writeBoth(t *testing.T, want, p []byte, off int64) {
	t.Helper()
	o.write(t, p, off)
	copy(want[off:], p)
}

// alternate overwrites three of four units in the first MiB, and one of four in the second.
func (o *attachedImage) alternate(t *testing.T, want []byte) {
	t.Helper()
	for off := int64(0); off < mib; off += 4 * defaultUnit {
		o.writeBoth(t, want, pattern(3*defaultUnit, 7), off)
		o.writeBoth(t, want, pattern(defaultUnit, 8), mib+off)
	}
}

func (v *volume) modTime(t *testing.T, path string) int64 {
	t.Helper()
	f, err := v.File(ctx, path)
	must(t, err)
	return f.Modified
}

func (v *volume) defragmentOnce(t *testing.T, path string) coordinator.DefragmentProgress {
	t.Helper()
	m, err := v.DefragmentOnce(ctx, path)
	must(t, err)
	return m
}

func TestBackgroundPassJoinsAThinImage(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		o, want := thinImage(t, v, "a")
		hole := layout.Range{Off: 4 * mib, Len: thinPiece}
		must(t, v.Unmap(ctx, o.call, []layout.Range{hole}))
		clear(want[hole.Off:hole.End()])
		unflagged, modified := v.IsUnflagged(o.call), v.modTime(t, "a")
		if m := v.defragmentOnce(t, "a"); m.Before < 70 || m.Now > 6 || m.Now == 0 {
			t.Errorf("%+v", m)
		}
		if v.modTime(t, "a") != modified || unflagged && !v.IsUnflagged(o.call) {
			t.Error("the image has another modification time, or the reflink flag")
		}
		l := o.grantedAll(t)
		if l.Bytes(layout.Hole) != hole.Len || l.Bytes(layout.Written) != thinSize-hole.Len {
			t.Errorf("granted: %v", l.Extents())
		}
		wantBytes(t, "the image", o.read(t, 0, thinSize), want)
		wantBytes(t, "a granted block", alignedRead(t, v.dev, l, mib, fsBlock), want[mib:mib+fsBlock])
	})
}

// The blocks of a thick image lie in a row, and stay there.
func TestBackgroundPassFillsInPlace(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	must(t, v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: 4 * mib, Thick: true}))
	o, want := v.attach(t, "a"), make([]byte, 4*mib)
	o.alternate(t, want)
	o.writeBoth(t, want, pattern(defaultUnit, 9), 3*mib)
	before, _ := o.granted(t, 0).At(0)
	v.defragmentOnce(t, "a")
	l := o.grantedAll(t)
	if after, _ := l.At(0); after.DevOff != before.DevOff || l.Bytes(layout.Written) != 2*mib+defaultUnit {
		t.Errorf("granted: %v", l.Extents())
	}
	wantBytes(t, "the image", o.read(t, 0, len(want)), want)
}

func TestBackgroundPassUnsharesALinkedClone(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	template, want := v.image(t, "template", 4*mib), pattern(4*mib, 1)
	template.write(t, want, 0)
	must(t, v.Clone(ctx, v.meta(), "template", "a"))
	o := v.attach(t, "a")
	o.alternate(t, want)
	if m := v.defragmentOnce(t, "template"); m.Moved != 0 {
		t.Errorf("the template: %+v", m)
	}
	m := v.defragmentOnce(t, "a")
	if shared := o.grantedAll(t).Bytes(layout.Shared); m.Now > 8 || shared != 3*mib-4*defaultUnit {
		t.Errorf("%+v, and %d bytes are shared", m, shared)
	}
	wantBytes(t, "the clone", o.read(t, 0, len(want)), want)
	wantBytes(t, "the template", template.read(t, 0, len(want)), pattern(4*mib, 1))
}

// An image that has aged under a reflink snapshot waits for the end of that snapshot.
func TestBackgroundPassKeepsDiffsSmall(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o, want := v.image(t, "a", 2*mib), pattern(2*mib, 1)
	o.write(t, want, 0)
	v.takeSnapshot(t, "s1", "a")
	o.alternate(t, want)
	v.defragmentOnce(t, "a")
	v.takeSnapshot(t, "s2", "a")
	diff, err := v.Diff(ctx, "a", "s1", "s2")
	var changed int64
	for _, r := range diff {
		changed += r.Len
	}
	if err != nil || changed != mib {
		t.Errorf("%d bytes differ: %v", changed, err)
	}
	must(t, v.DeleteSnapshot(ctx, v.meta(), "s1", ""), v.DeleteSnapshot(ctx, v.meta(), "s2", ""), v.AwaitDeletions())
	if m := v.defragmentOnce(t, "a"); m.Now != 1 {
		t.Errorf("without snapshots: %+v", m)
	}
	wantBytes(t, "the image", o.read(t, 0, len(want)), want)
}

func TestBackgroundPassUnderAChainAndWrites(t *testing.T) {
	t.Parallel()
	v := newAutoVolume(t, filesystem.XFS)
	o, want := thinImage(t, v.volume, "a")
	first := append([]byte(nil), want...)
	v.takeSnapshot(t, "s1", "a")
	var stop atomic.Bool
	var writer sync.WaitGroup
	writer.Go(func() {
		for i := int64(0); !stop.Load(); i++ {
			o.writeBoth(t, want, pattern(fsBlock, byte(i)), i%5*2*mib)
		}
	})
	v.rate.Store(1 << 30)
	m := v.awaitPass(t)
	stop.Store(true)
	writer.Wait()
	v.takeSnapshot(t, "s2", "a")
	v.detach(t, o)
	v.nextTerm(t) // which checks the seal
	diff, err := v.Diff(ctx, "a", "s1", "s2")
	var changed int64 // by the writer, and by filling half of the image
	for _, r := range diff {
		changed += r.Len
	}
	if s := v.listed(t, "s1"); err != nil || changed > thinSize/2+5*defaultUnit ||
		s.Damaged != "" || s.Exclusive > mib || m.Now > 6 {
		t.Errorf("%+v, %+v, %v, %v", m, s, diff, err)
	}
	v.wantSnapshot(t, "s1", first)
	v.wantSnapshot(t, "s2", want)
}

func TestBackgroundPassYields(t *testing.T) {
	t.Parallel()
	const path = "d/a"
	for name, change := range map[string]func(v *autoVolume) error{
		"delete":        func(v *autoVolume) error { return v.Delete(ctx, v.meta(), path) },
		"rename":        func(v *autoVolume) error { return v.Rename(ctx, v.meta(), path, "b") },
		"rename folder": func(v *autoVolume) error { return v.MoveFile(ctx, v.meta(), "d", "e", false) },
		"revert":        func(v *autoVolume) error { return v.Revert(ctx, v.meta(), "s", path) },
		"shrink":        func(v *autoVolume) error { return v.Resize(ctx, v.meta(), path, mib, true) },
		"convert": func(v *autoVolume) error {
			v.reflink.Store(true)
			return v.Parts().Snapshots.ConvertSnapshots(ctx, nil)
		},
		"close": func(v *autoVolume) error { deviceMu.Lock(); defer deviceMu.Unlock(); return v.Close(ctx) },
		"move": func(v *autoVolume) error {
			o, err := v.tryAttach(path)
			if err != nil {
				return err
			}
			d, err := v.Parts().Departures.BeginDeparture(ctx, "m", o.call.Image)
			if err == nil && len(d.Holders) != 1 {
				err = errors.New("the pass counts as a holder")
			}
			return errors.Join(err, v.Detach(ctx, o.call, o.id))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := newAutoVolume(t, filesystem.XFS)
			o, _ := thinImage(t, v.volume, path)
			v.takeSnapshot(t, "s", path)
			v.detach(t, o)
			v.awaitFirstPiece(t, path)
			if st, err := v.Stat(ctx, path); err != nil || st.Opens != 0 {
				t.Errorf("%+v, %v", st, err)
			}
			must(t, change(v))
			if len(v.finished) > 0 {
				t.Error("the change has waited for the end of the pass")
			}
		})
	}
}

func TestBackgroundPassResumesWithinItsRate(t *testing.T) {
	t.Parallel()
	v := newAutoVolume(t, filesystem.XFS)
	o, want := thinImage(t, v.volume, "a")
	v.detach(t, o)
	v.awaitFirstPiece(t, "a")
	v.rate.Store(0)
	v.nextTerm(t, v.configure)
	began := time.Now()
	v.rate.Store(4 * mib)
	// 2 MiB are left, which take half a second. A quarter of a second may have been saved up.
	if m := v.awaitPass(t); m.Before < 70 || m.Moved != thinSize || time.Since(began) < time.Second/4 {
		t.Errorf("%+v after %v", m, time.Since(began))
	}
	wantBytes(t, "the image", v.plainFile(t, "a"), want)
}

func TestFutilePassIsNotRepeated(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 16*mib)
	var reads atomic.Int64
	v.OnStep(func(step string) {
		if step == "extents visited" {
			reads.Add(1)
		}
	})
	for i, pass := range []struct{ from, to, reads int64 }{{0, 8, 1}, {8, 9, 0}, {9, 16, 1}} {
		for at := pass.from; at < pass.to; at++ {
			o.write(t, pattern(thinPiece, 1), at*mib)
		}
		reads.Store(0)
		if m := v.defragmentOnce(t, "a"); m.Moved != 0 || min(reads.Load(), 1) != pass.reads {
			t.Errorf("pass %d: %+v, with %d reads of extents", i, m, reads.Load())
		}
	}
}

func TestBackgroundPassWaits(t *testing.T) {
	t.Parallel()
	v := newAutoVolume(t, filesystem.XFS)
	thinImage(t, v.volume, "a")
	space, err := v.Space(ctx)
	filler := protocol.CreateOptions{Size: (space.Free - space.Size/5) &^ (mib - 1), Thick: true}
	must(t, err, v.Create(ctx, v.meta(), "filler", filler))
	v.rate.Store(1 << 30)
	v.awaitPause(t, "20 % of the volume free")
	must(t, v.Withhold(ctx), v.Delete(ctx, v.meta(), "filler"))
	v.awaitPause(t, "held")
	if len(v.finished) > 0 {
		t.Error("a pass has run")
	}
	must(t, v.Grant(ctx))
	v.awaitPass(t)
}

// A node whose I/O is stuck must not keep a piece locked for the sake of a pass.
func TestBackgroundPassGivesUpARecall(t *testing.T) {
	t.Parallel()
	fence := func(context.Context, protocol.NodeID) error { return errors.New("a pass fences nobody") }
	v := mountWith(t, format(t, filesystem.Ext4, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1, Fence: fence})
	o, want := thinImage(t, v, "a")
	o.grantedAll(t)
	o.refuses(protocol.ErrDraining)
	if m, err := v.DefragmentOnce(ctx, "a"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("%+v, %v", m, err)
	}
	limited, cancel := context.WithTimeout(ctx, eventually.Limit)
	defer cancel()
	got := make([]byte, thinSize)
	must(t, v.Read(limited, o.call, got, 0))
	wantBytes(t, "the image", got, want)
}

// A snapshot has its holes before a pass gives them data. Otherwise it would show them as data.
func TestBackgroundPassSavesHolesFirst(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	o, want := thinImage(t, v.volume, "a")
	v.takeSnapshot(t, "s", "a")
	v.defragmentOnce(t, "a")
	m, err := v.Parts().Comparer.MapSnapshot(ctx, v.listed(t, "s"), protocol.Snapshot{})
	must(t, mapsAllData(t, m, err, thinSize/2))
	o.write(t, pattern(thinPiece, 9), 0)
	v.wantSnapshot(t, "s", want)
}
