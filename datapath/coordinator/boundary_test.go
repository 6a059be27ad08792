package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
)

// writeExtents creates a file in which one shared block alternates with holes.
func writeExtents(path string, extents int64) error {
	const stride = 2 * fsBlock
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	if extents > 0 {
		_, err = f.WriteAt(pattern(fsBlock, 1), fsBlock)
	}
	for done := int64(1); done < extents && err == nil; done *= 2 {
		err = filesystem.CloneRange(int(f.Fd()), done*stride, int(f.Fd()), layout.Range{Len: min(done, extents-done) * stride})
	}
	return errors.Join(err, f.Close())
}

// volumeWithExtents mounts a volume whose files "0", "1" and so on have these numbers of extents.
func volumeWithExtents(t *testing.T, extents ...int) *volume {
	t.Helper()
	l, err := prepared(t, []string{"mkfs.xfs", "-q"}, func(dir string) (err error) {
		for i, n := range extents {
			err = errors.Join(err, writeExtents(filepath.Join(dir, fmt.Sprint(i)), int64(n)))
		}
		return err
	})
	must(t, err)
	return mountAt(t, openDevice(t, l.Path), 1)
}

func TestLimitsOfAQuickMeasurement(t *testing.T) {
	limittest.Long(t)
	const few, message = filesystem.FewExtents, "too many extents"
	limittest.Max(t, few, message, func(n int) error { return volumeWithExtents(t, n).MeasureQuickly(ctx) })
	limittest.Max(t, coordinator.QuickExtents, message, func(n int) error {
		return volumeWithExtents(t, append(slices.Repeat([]int{few}, n/few), n%few)...).MeasureQuickly(ctx)
	})
	limittest.Max(t, coordinator.QuickFiles, message, func(n int) error {
		return volumeWithExtents(t, slices.Repeat([]int{1}, n)...).MeasureQuickly(ctx)
	})
}

func TestLimitOfDefragmentedExtents(t *testing.T) {
	limittest.Long(t)
	limittest.Min(t, coordinator.MinDefragmentExtents, "not due", func(n int) error {
		return volumeWithExtents(t, n).CheckDefragmentDue(ctx, "0")
	})
}

func TestLimitOfShortExtentMaps(t *testing.T) {
	limittest.Long(t)
	v := volumeWithExtents(t, coordinator.ShortMapExtents, coordinator.ShortMapExtents+1)
	must(t, v.CheckDefragmentDue(ctx, "0"))
	limittest.Refused(t, v.CheckDefragmentDue(ctx, "1"), "only while it is mapped")

	for _, path := range []string{"0", "1"} {
		f := v.openFile(t, path)
		must(t, f.Chmod(0o600), f.Close())
	}
	must(t, v.AwaitExtentMap(ctx, "0"))
	if dirty, err := v.NeedsWriteback("1"); !dirty {
		t.Fatalf("the short read has waited for the volume's writeback: %v", err)
	}
	waiting, cancel := context.WithCancel(ctx)
	read := begin(func() error { return v.AwaitExtentMap(waiting, "1") })
	eventually.True(t, "the long read waits", func() bool { return coordinator.GoroutineIsIn(".AwaitWriteback(", "[select") })
	cancel()
	limittest.Refused(t, <-read, "wait for the extent map")
}

func TestLimitOfTheMeasurementRate(t *testing.T) {
	limittest.Long(t)
	v := volumeWithExtents(t, coordinator.MeasureRate)
	must(t, v.AwaitExtentMap(ctx, "0"))
	began := time.Now()
	_, err := v.Parts().Meter.MeasureSnapshots(ctx, nil)
	if took := time.Since(began); err != nil || took < 900*time.Millisecond {
		t.Errorf("the extents of one second were read in %v: %v", took, err)
	}
}

func TestLimitOfMapReads(t *testing.T) {
	limittest.Long(t)
	disk, dev := newFaultyDisk(t, filesystem.XFS)
	v := mountAt(t, dev, 1)
	paths := limittest.Names("", coordinator.MaxMapReads+1, 2)
	v.createEmpty(t, paths...)
	for _, path := range paths {
		f := v.openFile(t, path)
		must(t, writeExtents(filesystem.ProcPath(f), filesystem.FewExtents+1), f.Close())
	}
	must(t, v.Handover(ctx))
	disk.Save(t)
	d := coldDisk{disk, dev}
	v = d.mountHeld(t, coordinator.Options{})
	var reads []<-chan error
	for i, path := range paths {
		eventually.True(t, fmt.Sprint(i, " reads"), func() bool { return v.RunningMapReads() == i })
		reads = append(reads, begin(func() error { return v.AwaitExtentMap(ctx, path) }))
	}
	eventually.True(t, "the last read waits", func() bool { return coordinator.GoroutineIsIn(".startMapRead(", "[select") })
	d.Heal(t)
	for _, read := range reads {
		must(t, <-read)
	}
}

func TestLimitOfLayoutMemory(t *testing.T) { // not parallel: the limit is that of the process
	limittest.Long(t)
	v := scratch(t, filesystem.XFS)
	var images []*attachedImage
	open := func() (bytes int64) {
		path := fmt.Sprint(len(images))
		v.createEmpty(t, path)
		f := v.openFile(t, path)
		must(t, writeExtents(filesystem.ProcPath(f), filesystem.FewExtents/2), f.Close())
		o := v.attach(t, path)
		images = append(images, o)
		return v.AccountedMemory(o.call)
	}
	hasForgotten := func(o *attachedImage) bool {
		l, err := v.Layout(o.call)
		must(t, err)
		return l.Bytes(layout.Withheld) > 0
	}
	for each := open(); coordinator.LimitedLayoutMemory()+each <= coordinator.MaxLayoutMemory; open() {
		if slices.ContainsFunc(images, hasForgotten) {
			t.Fatalf("parts are forgotten at %d bytes", coordinator.LimitedLayoutMemory())
		}
	}
	open()
	open()
	eventually.True(t, "the layouts keep their limit", func() bool {
		return coordinator.LimitedLayoutMemory() <= coordinator.MaxLayoutMemory && slices.ContainsFunc(images, hasForgotten)
	})
}
