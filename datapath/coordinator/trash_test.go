package coordinator_test

import (
	"bytes"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// openFile opens a file of the volume without the coordinator.
func (v *volume) openFile(t *testing.T, path string) *os.File {
	t.Helper()
	root, err := v.MountFD()
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	fd, err := unix.Openat(int(root.Fd()), path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	return os.NewFile(uintptr(fd), path)
}

func (v *volume) trashed(t *testing.T) int {
	t.Helper()
	folder := v.openFile(t, filesystem.TrashFolder)
	defer folder.Close()
	names, err := folder.Readdirnames(-1)
	if err != nil {
		t.Fatal(err)
	}
	return len(names)
}

func (v *volume) freeBytes(t *testing.T) int64 {
	t.Helper()
	space, err := v.Space(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return space.Free
}

// Neither other calls nor the end of a term wait until a deleted file is freed. The next term goes on.
func TestDeletedFileIsFreedInSteps(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			v := agedVolume(t, fs, plainFile)
			before := v.freeBytes(t)
			stepped, ended := make(chan struct{}), v.TermEnded()
			hold := sync.OnceFunc(func() { close(stepped); <-ended })
			v.OnStep(func(step string) {
				if step == "trash step" {
					hold()
				}
			})
			if err := v.Delete(ctx, v.meta(), "aged"); err != nil {
				t.Fatal(err)
			}
			awaitClosed(t, "a step of the trash", stepped)
			err := errors.Join(v.Create(ctx, v.meta(), "aged", protocol.CreateOptions{Size: mib}),
				v.Delete(ctx, v.meta(), "aged"))
			if err := errors.Join(err, v.Handover(ctx)); err != nil {
				t.Fatal(err)
			}

			v = mountWith(t, v.dev, coordinator.Options{Epoch: 2, Members: []protocol.NodeID{"n1"}})
			if freed := v.freeBytes(t) - before; v.trashed(t) != 1 || freed > agedEnd/4 {
				t.Errorf("the change of terms has freed %d bytes", freed)
			}
			if err := errors.Join(v.Hello(ctx, "n1", 1), v.Acknowledge(ctx, "n1", 2)); err != nil {
				t.Fatal(err)
			}
			eventually.True(t, "the space of the file", func() bool {
				return v.trashed(t) == 0 && v.freeBytes(t)-before > agedEnd/2-mib
			})
		})
	}
}

// A clone or a comparison may still read a file that has been deleted.
func TestTrashSparesWhatIsInUse(t *testing.T) {
	const last = agedEnd - agedStride
	v := agedVolume(t, filesystem.XFS, func(path string) error { return os.Link(path, path+"-link") })
	var waits atomic.Int32
	v.OnStep(func(step string) {
		if step == "trash open" {
			waits.Add(1)
		}
	})
	if err := errors.Join(v.Delete(ctx, v.meta(), "aged"), v.AwaitDeletions()); err != nil {
		t.Fatal(err)
	}
	reader := v.openFile(t, "aged-link")
	defer reader.Close()
	if err := v.Delete(ctx, v.meta(), "aged-link"); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "a look at the trash", func() bool { return waits.Load() > 0 || v.trashed(t) == 0 })
	for _, off := range []int64{0, last} {
		p := make([]byte, 4096)
		if _, err := reader.ReadAt(p, off); err != nil || !bytes.Equal(p, pattern(4096, 1)) {
			t.Errorf("the block at %d is lost: %v", off, err)
		}
	}
	reader.Close()
	eventually.True(t, "an empty trash", func() bool { return v.trashed(t) == 0 })
}

// Snapshots and replaced images go through the trash too, and their blocks become writable afterwards.
func TestSharingEndsWithTheTrash(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	var trashed atomic.Int32
	v.OnStep(func(step string) {
		if step == "trashed" {
			trashed.Add(1)
		}
	})
	v.takeSnapshot(t, "s", "aged")
	trashed.Store(0) // the snapshot has had a link to its image
	if err := v.Revert(ctx, v.meta(), "s", "aged"); err != nil || trashed.Swap(0) != 1 {
		t.Fatalf("the replaced image has not gone into the trash: %v", err)
	}
	local := v.attachLocal(t, "aged")
	eventually.True(t, "a loaded image", func() bool { return local.layout().Bytes(layout.Withheld) == 0 })
	if err := v.DeleteSnapshot(ctx, v.meta(), "s", ""); err != nil || trashed.Load() != 1 {
		t.Fatalf("%d files went into the trash: %v", trashed.Load(), err)
	}
	eventually.True(t, "writable blocks", func() bool { return local.layout().Bytes(layout.Written) == agedEnd/2 })
}

// A deleted file that stays open delays only the blocks that it shares.
func TestOpenFileInTheTrashHoldsUpNoUnsharing(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	v.image(t, "small", mib).write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "s", "aged")
	aged, small := v.attachLocal(t, "aged"), v.attachLocal(t, "small")
	reader := v.openFile(t, filesystem.HiddenFolder+"/snapshots/s/aged")
	defer reader.Close()
	eventually.True(t, "a loaded image", func() bool { return aged.layout().Bytes(layout.Withheld) == 0 })
	v.takeSnapshot(t, "t", "small")
	must(t, v.DeleteSnapshot(ctx, v.meta(), "s", ""), v.DeleteSnapshot(ctx, v.meta(), "t", ""))
	eventually.True(t, "the other image", func() bool { return small.layout().Bytes(layout.Written) == mib })
	must(t, reader.Close())
	eventually.True(t, "writable blocks", func() bool { return aged.layout().Bytes(layout.Written) == agedEnd/2 })
}

func TestSnapshotStaysUnwritableAfterARecheck(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	a := v.image(t, "a", mib)
	a.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(mib, 2), 0)
	snapshot := v.attachLocal(t, protocol.SnapshotPath("s", "a"))
	eventually.True(t, "the end of the check", v.RecheckAll())
	if n := snapshot.layout().Bytes(layout.Written); n > 0 {
		t.Errorf("%d bytes of a snapshot are writable", n)
	}
}

// Neither the end of a term nor the next mount frees a clone that was not completed.
func TestAbandonedCloneGoesThroughTheTrash(t *testing.T) {
	for _, crash := range []bool{false, true} {
		v := agedVolume(t, filesystem.XFS, plainFile)
		must(t, v.Clone(ctx, v.meta(), "aged", "whole"))
		if f, err := v.File(ctx, "whole"); err != nil || f.Links != 1 {
			t.Errorf("a clone has %d names: %v", f.Links, err)
		}
		var ending sync.WaitGroup
		v.OnStep(func(step string) {
			switch {
			case step == "file made" && crash:
				must(t, v.Shutdown())
			case step == "file made":
				must(t, v.RenameUnlocked("whole", "clone"))
				ending.Go(func() { _ = v.Handover(ctx) })
				awaitClosed(t, "the end of the term", v.TermEnded())
			}
		})
		if err := v.Clone(ctx, v.meta(), "aged", "clone"); err == nil {
			t.Fatal("the clone has succeeded")
		}
		ending.Wait()
		_ = v.Handover(ctx) // it complains of the shutdown
		v = mountWith(t, v.dev, coordinator.Options{Epoch: 2, Members: []protocol.NodeID{"n1"}})
		if n := v.trashed(t); n != 1 {
			t.Errorf("crash: %v; the trash has %d files", crash, n)
		}
		must(t, v.Hello(ctx, "n1", 1), v.Acknowledge(ctx, "n1", 2))
		eventually.True(t, "an empty trash", func() bool { return v.trashed(t) == 0 })
	}
}
