package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// earlyVolume mounts a volume whose snapshots stay unfinished until somebody waits for them.
func earlyVolume(t testing.TB) *volume {
	return mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), coordinator.Options{Epoch: 1}.FinishingOnDemand())
}

// cutPower ends the term without a flush of the log, and mounts the volume again.
func (v *volume) cutPower(t testing.TB, o coordinator.Options) *volume {
	t.Helper()
	if err := errors.Join(v.Shutdown(), v.Handover(ctx)); err != nil {
		t.Fatal(err)
	}
	o.Epoch, o.Engine = v.Epoch()+1, v.engine
	return mountWith(t, v.dev, o)
}

// unfinished lists the unfinished snapshots as PATH@NAME.
func (v *volume) unfinished(t testing.TB) (names []string) {
	t.Helper()
	all, err := v.Snapshots(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		if s.Unfinished {
			names = append(names, s.Path+"@"+s.Name)
		}
	}
	return names
}

// readWhole opens an image, reads all of it and closes it.
func (v *volume) readWhole(t testing.TB, path string) []byte {
	t.Helper()
	o := v.attach(t, path)
	p := o.read(t, 0, int(o.view.Size))
	if err := v.Detach(ctx, o.call, o.id); err != nil {
		t.Fatal(err)
	}
	return p
}

// halfWritten makes an open image of 2 MiB whose second half is a hole, and returns its content.
func (v *volume) halfWritten(t testing.TB, path string) (*attachedImage, []byte) {
	t.Helper()
	o := v.image(t, path, 2*mib)
	o.write(t, pattern(mib, 1), 0)
	return o, o.read(t, 0, 2*mib)
}

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestSuccessorFinishesSnapshot(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	a, before := v.halfWritten(t, "a")
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(8192, 2), 4096)
	a.write(t, pattern(8192, 3), mib+4096)
	if got := v.unfinished(t); !slices.Equal(got, []string{"a@s"}) {
		t.Fatal("unfinished:", got)
	}
	v = v.cutPower(t, coordinator.Options{})
	eventually.True(t, "the end", func() bool { return v.unfinished(t) == nil })
	if !bytes.Equal(v.readWhole(t, protocol.SnapshotPath("s", "a")), before) {
		t.Error("TargetTells: the snapshot is not the image at its instant")
	}
	if l := v.attachLocal(t, protocol.SnapshotPath("s", "a")).layout(); l.Allocated() != mib {
		t.Errorf("the snapshot keeps its marks: %v", l.Extents())
	}
	if f, err := v.File(ctx, "a"); err != nil || f.Links != 1 {
		t.Errorf("the image has %d names: %v", f.Links, err)
	}
}

// A restore relies on a finished snapshot as the only copy of what it has replaced.
func TestSnapshotIsUnfinishedUntilDurable(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	v.halfWritten(t, "a")
	var listed []string
	var awaited []protocol.Snapshot
	var err error
	v.OnStep(func(step string) {
		if step == "renamed" {
			listed = v.unfinished(t)
			awaited, err = v.UnfinishedSnapshots(ctx)
		}
	})
	v.takeSnapshot(t, "s", "a")
	must(t, v.AwaitSnapshots(ctx))
	v.OnStep(nil)
	if !slices.Equal(listed, []string{"a@s"}) || len(awaited) != 1 || err != nil {
		t.Errorf("unfinished before the rename is durable: %q and %+v, %v", listed, awaited, err)
	}
	if got := v.unfinished(t); got != nil {
		t.Errorf("unfinished afterwards: %q", got)
	}
}

// The CSI driver reports a listed copy-before-write snapshot as ready.
func TestChainedSnapshotIsUnlistedUntilDurable(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t).volume
	v.halfWritten(t, "a")
	var early []protocol.Snapshot
	err := errors.New("there was no rename")
	v.OnStep(func(step string) {
		if step == "renamed" {
			early, err = v.SnapshotEntries(ctx)
		}
	})
	v.takeSnapshot(t, "s", "a")
	v.OnStep(nil)
	if len(early) != 0 || err != nil {
		t.Errorf("listed before the rename is durable: %+v, %v", early, err)
	}
	if all, err := v.SnapshotEntries(ctx); err != nil || len(all) != 1 || all[0].Unfinished {
		t.Errorf("listed afterwards: %+v, %v", all, err)
	}
}

func TestUnfinishedSnapshotIsUsable(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(t *testing.T, v *volume) (path string){
		"clone": func(t *testing.T, v *volume) string {
			must(t, v.CloneSnapshot(ctx, v.meta(), "s", "a", "b"))
			return "b"
		},
		"revert": func(t *testing.T, v *volume) string {
			must(t, v.Revert(ctx, v.meta(), "s", "a"))
			return "a"
		},
		"copy the snapshot": func(t *testing.T, v *volume) string {
			must(t, v.Parts().Snapshots.CopySnapshot(ctx, v.meta(), "s", "t"), v.DeleteSnapshot(ctx, v.meta(), "s", ""))
			return protocol.SnapshotPath("t", "a")
		},
		"map": func(t *testing.T, v *volume) string {
			m, err := v.Parts().Comparer.MapSnapshot(ctx, protocol.Snapshot{Name: "s", Path: "a"}, protocol.Snapshot{})
			if err != nil || len(m.Data) != 1 || m.Data[0].Range != (layout.Range{Len: mib}) {
				t.Errorf("the data is %v: %v", m.Data, err)
			}
			return protocol.SnapshotPath("s", "a")
		},
		"delete the image": func(t *testing.T, v *volume) string {
			must(t, v.Delete(ctx, v.meta(), "a"), v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: mib}))
			if err := v.Revert(ctx, v.meta(), "s", "a"); !errors.Is(err, coordinator.ErrNotFound) {
				t.Errorf("another image was reverted to it: %v", err)
			}
			return protocol.SnapshotPath("s", "a")
		},
		"rename the image": func(t *testing.T, v *volume) string {
			must(t, v.Rename(ctx, v.meta(), "a", "dir/b"))
			return protocol.SnapshotPath("s", "dir/b")
		},
		"shrink the image": func(t *testing.T, v *volume) string {
			must(t, v.Resize(ctx, v.meta(), "a", 512, true))
			return protocol.SnapshotPath("s", "a")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := earlyVolume(t)
			a, before := v.halfWritten(t, "a")
			v.takeSnapshot(t, "s", "a")
			a.write(t, pattern(4096, 2), 0)
			a.write(t, pattern(4096, 3), mib)
			must(t, v.Detach(ctx, a.call, a.id))
			path := use(t, v)
			v = v.cutPower(t, coordinator.Options{}.FinishingOnDemand())
			if !bytes.Equal(v.readWhole(t, path), before) {
				t.Errorf("%s is not the image at the instant", path)
			}
		})
	}
}

// Its background loading stands still, so each read and grant has to get the blocks itself.
func TestUnfinishedSnapshotIsReadAtOnce(t *testing.T) {
	t.Parallel()
	for name, read := range map[string]func(t *testing.T, v *volume, path string) []byte{
		"redirected": func(t *testing.T, v *volume, path string) []byte { return v.attach(t, path).read(t, 0, mib) },
		"on a lane":  func(t *testing.T, v *volume, path string) []byte { return v.attachLocal(t, path).read(t, 0, mib) },
		"by a grant": func(t *testing.T, v *volume, path string) []byte {
			o := v.attach(t, path)
			must(t, v.GrantByExtents(o.call))
			return alignedRead(t, v.dev, o.granted(t, 0), 0, mib)
		},
		"by a copy": func(t *testing.T, v *volume, path string) []byte {
			from, to := v.attach(t, path), v.image(t, "b", mib)
			must(t, v.Copy(ctx, to.call, 0, from.call, layout.Range{Len: mib}))
			return to.read(t, 0, mib)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := earlyVolume(t)
			v.holdLoading(t, func(string) {})
			_, before := v.halfWritten(t, "a")
			v.takeSnapshot(t, "s", "a")
			if !bytes.Equal(read(t, v, protocol.SnapshotPath("s", "a")), before[:mib]) {
				t.Error("blocks that were not cloned yet read wrong")
			}
		})
	}
}

func TestDeleteUnfinishedSnapshot(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	v.halfWritten(t, "a")
	b, before := v.halfWritten(t, "b")
	local := v.attachLocal(t, "a")
	v.takeSnapshot(t, "s", "a", "b")
	v.takeSnapshot(t, "t", "a")
	must(t, v.AdvanceSnapshots(1), v.DeleteSnapshot(ctx, v.meta(), "s", "a"), v.DeleteSnapshot(ctx, v.meta(), "t", ""))
	eventually.True(t, "overwrites", func() bool { return local.layout().Bytes(layout.Written) == mib })
	b.write(t, pattern(2*mib, 2), 0)
	v = v.cutPower(t, coordinator.Options{}.FinishingOnDemand())
	if got := v.snapshots(t); !slices.Equal(got, []string{"b@s"}) {
		t.Fatal(got)
	}
	if !bytes.Equal(v.readWhole(t, protocol.SnapshotPath("s", "b")), before) {
		t.Error("the rest of the snapshot has changed")
	}
}

// An answered snapshot outranks the writes that would destroy it.
func TestVolumeFillsUpUnderUnfinishedSnapshot(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	a, before := v.halfWritten(t, "a")
	v.takeSnapshot(t, "s", "a")
	filler := v.exhaust(t)
	for _, err := range []error{
		v.Write(ctx, a.call, pattern(4096, 2), 0, false), v.Write(ctx, a.call, pattern(512, 2), 512, false),
		v.Unmap(ctx, a.call, ranges(0, 4096)), v.AwaitSnapshots(ctx),
	} {
		if !errors.Is(err, coordinator.ErrNoSpace) {
			t.Errorf("on a full volume: %v", err)
		}
	}
	if !bytes.Equal(a.read(t, 0, 2*mib), before) {
		t.Error("a refused change shows")
	}
	v.FinishInBackground()
	eventually.True(t, "a stall", func() bool {
		all, err := v.Snapshots(ctx)
		return err == nil && all[0].Stalled != ""
	})
	must(t, filler.Close())
	eventually.True(t, "the end", func() bool { return v.unfinished(t) == nil })
	if !bytes.Equal(v.readWhole(t, protocol.SnapshotPath("s", "a")), before) {
		t.Error("the snapshot is not the image at its instant")
	}
}

func TestTakeOverLeavesUnfinishedSnapshotsUnverified(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	v.halfWritten(t, "a")
	v.takeSnapshot(t, "finished", "a")
	must(t, v.AwaitSnapshots(ctx))
	v.takeSnapshot(t, "unfinished", "a")
	v = v.cutPower(t, coordinator.Options{TakeOver: true})
	must(t, v.AwaitSnapshots(ctx))
	if f, err := v.File(ctx, "a"); err != nil || f.Links != 1 || !slices.Equal(v.unverified(t), []string{"unfinished"}) {
		t.Error(v.unverified(t), f.Links, err)
	}
}

func (v *volume) unverified(t *testing.T) (names []string) {
	t.Helper()
	all, err := v.SnapshotEntries(ctx)
	must(t, err)
	for _, s := range all {
		if s.Unverified {
			names = append(names, s.Name)
		}
	}
	return names
}

// An older release records its term as the owner, and may have failed to remove the snapshot.
func TestSnapshotIsUnverifiedAfterAnOlderRelease(t *testing.T) {
	t.Parallel()
	options := coordinator.Options{Epoch: 1, Cluster: "c"}.FinishingOnDemand()
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), options)
	v.halfWritten(t, "a")
	v.takeSnapshot(t, "s", "a")
	if v = v.cutPower(t, options); v.unfinished(t) == nil {
		t.Fatal("the snapshot was not inherited")
	}
	root, err := v.MountFD()
	must(t, err)
	must(t, unix.Fsetxattr(int(root.Fd()), "trusted.lunar.owner", []byte("c 3"), 0), root.Close(), v.Handover(ctx))
	options.Epoch = 4
	if v = mountWith(t, v.dev, options); !slices.Equal(v.unverified(t), []string{"s"}) {
		t.Fatal("unverified:", v.unverified(t))
	}
	v.takeSnapshot(t, "t", "a")
	if v = v.cutPower(t, options); len(v.unfinished(t)) != 2 || len(v.unverified(t)) != 1 {
		t.Error("the next snapshot was not inherited as a good one")
	}
}

// Marks may be what has filled the volume.
func TestMarksAreFreedOnAFullVolume(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	a, _ := v.halfWritten(t, "a")
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(mib, 2), mib)
	must(t, v.AdvanceSnapshots(100))
	v.exhaust(t)
	must(t, v.AwaitSnapshots(ctx))
	if l := v.attachLocal(t, protocol.SnapshotPath("s", "a")).layout(); l.Allocated() != mib {
		t.Errorf("the snapshot keeps its marks: %v", l.Extents())
	}
}

func TestUnfinishedSnapshotsAreBounded(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	v.halfWritten(t, "a")
	for i := range coordinator.MaxUnfinished + 1 {
		v.takeSnapshot(t, fmt.Sprintf("s%02d", i), "a")
	}
	if got := v.unfinished(t); len(got) != coordinator.MaxUnfinished || got[0] != "a@s01" {
		t.Error("unfinished:", got)
	}
}

// Each operation stands still before its first extent, while others use the namespace.
func TestCloningHoldsUpNoOtherImage(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	a, _ := v.halfWritten(t, "a")
	v.takeSnapshot(t, "s", "a")
	for i, long := range []func() error{
		func() error { return v.Clone(ctx, v.meta(), "a", "of-open") },
		func() error {
			return errors.Join(v.Detach(ctx, a.call, a.id), v.Clone(ctx, v.meta(), "a", "of-closed"))
		},
		func() error { _, err := v.Snapshot(ctx, v.meta(), "t", []string{"a"}); return err },
		func() error { return v.Parts().Snapshots.CopySnapshot(ctx, v.meta(), "s", "u") },
		func() error { return v.CloneSnapshot(ctx, v.meta(), "s", "a", "of-snapshot") },
		func() error { return v.Revert(ctx, v.meta(), "s", "a") },
	} {
		other := fmt.Sprint("other", i)
		v.whileCloning(func() { v.image(t, other, mib) })
		must(t, long())
		if _, err := v.Stat(ctx, other); err != nil {
			t.Errorf("operation %d has cloned nothing: %v", i, err)
		}
	}
}

func TestImageOpenedWhileItIsCloned(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	a, before := v.halfWritten(t, "a")
	must(t, v.Detach(ctx, a.call, a.id))
	v.whileCloning(func() { v.attachLocal(t, "a").write(t, pattern(4096, 2), 0) })
	must(t, v.Clone(ctx, v.meta(), "a", "b"))
	if !bytes.Equal(v.readWhole(t, "b"), before) {
		t.Error("CloneBeforeChange: the clone is not the image at its instant")
	}
}

func TestImageOpenedWhileItIsReverted(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	a, _ := v.halfWritten(t, "a")
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0)
	must(t, v.Detach(ctx, a.call, a.id))
	v.whileCloning(func() { v.attach(t, "a") })
	if err := v.Revert(ctx, v.meta(), "s", "a"); !errors.Is(err, coordinator.ErrInUse) {
		t.Error(err)
	}
	if !bytes.Equal(v.readWhole(t, "a")[:4096], pattern(4096, 2)) {
		t.Error("an open image was reverted")
	}
}

func TestStalledSnapshotDoesNotHoldUpOthers(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	v.halfWritten(t, "a")
	v.halfWritten(t, "b")
	v.takeSnapshot(t, "stalled", "a")
	v.takeSnapshot(t, "healthy", "b")
	v.StallSnapshot("stalled")
	if err := v.AwaitSnapshots(ctx); err == nil || !slices.Equal(v.unfinished(t), []string{"a@stalled"}) {
		t.Error(v.unfinished(t), err)
	}
}

func TestDefragmentLeavesWhatUnfinishedSnapshotsLack(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	fragmented(t, v, "a", 16*mib)
	v.takeSnapshot(t, "s", "a")
	if m, err := v.Parts().Defragmenter.Defragment(ctx, "n1", "a", noProgress); err != nil || m.Before < 2 ||
		m.Moved != 0 {
		t.Errorf("%+v, %v", m, err)
	}
}

func TestListFailsAfterTheLogHasEnded(t *testing.T) {
	t.Parallel()
	v := earlyVolume(t)
	v.halfWritten(t, "a")
	v.takeSnapshot(t, "replica-0123456789abcdef-1", "a") // the lists of such names are cached
	var listErr error
	v.OnStep(func(step string) {
		if step == "renamed" {
			if _, err := v.UnfinishedSnapshots(ctx); errors.Join(err, v.Shutdown()) == nil {
				_, listErr = v.UnfinishedSnapshots(ctx)
			}
		}
	})
	if err := v.AwaitSnapshots(ctx); err == nil || !errors.Is(listErr, unix.EIO) {
		t.Errorf("after a shutdown, the commit returns %v and a list %v", err, listErr)
	}
}
