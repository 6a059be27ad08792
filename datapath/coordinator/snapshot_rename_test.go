package coordinator_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

func succeed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func (v *volume) createEmpty(t *testing.T, paths ...string) {
	t.Helper()
	for _, p := range paths {
		succeed(t, v.Create(ctx, v.meta(), p, protocol.CreateOptions{Size: mib}))
	}
}

func (v *volume) wantSnapshots(t *testing.T, want string) {
	t.Helper()
	if got := v.snapshots(t); !slices.Equal(got, strings.Fields(want)) {
		t.Fatalf("snapshots %q, want %s", got, want)
	}
}

func TestSnapshotsFollowTheirImage(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	v.createEmpty(t, "a", "d/b", "gone")
	v.takeSnapshot(t, "s", "a", "d/b", "gone")
	v.takeSnapshot(t, "t", "a")
	succeed(t, v.Rename(ctx, v.meta(), "a", "x/a"), v.MoveFile(ctx, v.meta(), "d", "e", false))
	v.wantSnapshots(t, "e/b@s gone@s x/a@s x/a@t")
	succeed(t, v.Rename(ctx, v.meta(), "x/a", "d"), v.Delete(ctx, v.meta(), "gone")) // d was a folder
	v.createEmpty(t, "a")
	for _, names := range [][2]string{{"d", "gone"}, {"d", "gone/below"}, {"d", "a"}, {"a", "d"}} {
		if err := v.Rename(ctx, v.meta(), names[0], names[1]); !errors.Is(err, coordinator.ErrExists) {
			t.Errorf("rename %s: %v", names, err)
		}
	}
	v.wantSnapshots(t, "d@s e/b@s gone@s d@t")
	succeed(t, v.Revert(ctx, v.meta(), "s", "d"), v.Revert(ctx, v.meta(), "t", "d"))
	v.attach(t, protocol.SnapshotPath("t", "d"))
	if err := v.Rename(ctx, v.meta(), "d", "z"); !errors.Is(err, coordinator.ErrInUse) {
		t.Errorf("rename with an open snapshot: %v", err)
	}
}

func TestNewImageDoesNotInheritSnapshots(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	heirs := []string{"cloned", "created", "renamed", "replaced"}
	v.createEmpty(t, append(heirs, "restored", "one", "two")...)
	v.takeSnapshot(t, "s", append(heirs, "restored")...)
	for _, p := range []string{"cloned", "created", "renamed", "restored"} {
		succeed(t, v.Delete(ctx, v.meta(), p))
	}
	v.createEmpty(t, "created")
	succeed(t, v.Clone(ctx, v.meta(), "one", "cloned"), v.Rename(ctx, v.meta(), "one", "renamed"),
		v.MoveFile(ctx, v.meta(), "two", "replaced", true), v.CloneSnapshot(ctx, v.meta(), "s", "restored", "restored"))
	for _, p := range heirs {
		if err := v.Revert(ctx, v.meta(), "s", p); err == nil || !strings.Contains(err.Error(), "earlier image") {
			t.Errorf("revert %s: %v", p, err)
		}
		succeed(t, v.Rename(ctx, v.meta(), p, p+"2"), v.CloneSnapshot(ctx, v.meta(), "s", p, p+"3"))
	}
	succeed(t, v.Revert(ctx, v.meta(), "s", "restored"))
}

// The power fails at every step: without a retry the next mount has the snapshots with the image.
func TestRenameWithSnapshotsIsAtomic(t *testing.T) {
	t.Parallel()
	v := mountAt(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), 1)
	name := "a"
	v.createEmpty(t, name)
	v.takeSnapshot(t, "s", name)
	v.withFormat(true).takeSnapshot(t, "t", name)
	v.takeSnapshot(t, "u", name)
	for cut, done := 1, false; !done; cut++ {
		steps := 0
		v.OnStep(func(string) {
			if steps++; steps == cut {
				v.Shutdown()
			}
		})
		err := v.Rename(ctx, v.meta(), name, name+"a")
		if done = steps < cut; done {
			succeed(t, err)
		}
		succeed(t, v.Close(ctx))
		v = mountAt(t, v.dev, v.Epoch()+1)
		images, err := v.List(ctx)
		succeed(t, err)
		name = images[0].Path
		v.wantSnapshots(t, name+"@s "+name+"@t "+name+"@u")
		if chained := v.countChained(t); chained != 2 {
			t.Fatalf("cut at step %d: %d copy-before-write snapshots are left", cut, chained)
		}
	}
	succeed(t, v.Close(ctx))
}

func TestRevertKeepsOwnerAndAttributes(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	v.createEmpty(t, "a")
	v.takeSnapshot(t, "s", "a")
	succeed(t, v.ChangeFile(ctx, v.meta(), "a", protocol.FileChange{UID: new(uint32(7)), Mode: new(uint32(0o640))}),
		v.ChangeAttribute(ctx, v.meta(), "a", protocol.AttributeChange{Name: "user.x", Value: []byte("1")}),
		v.Revert(ctx, v.meta(), "s", "a"))
	f, err := v.File(ctx, "a")
	value, attributeErr := v.Attribute(ctx, "a", "user.x")
	if succeed(t, err, attributeErr); f.UID != 7 || f.Mode&0o777 != 0o640 || string(value) != "1" {
		t.Errorf("%+v, %q", f, value)
	}
}

func TestReplicaPointsKeepTheirPaths(t *testing.T) {
	t.Parallel()
	const point, aside = "replica-0123456789abcdef-p", protocol.ReplicaFolder + "work/key"
	v := scratch(t, filesystem.XFS)
	v.createEmpty(t, "a", "b")
	v.takeSnapshot(t, point, "a", "b")
	v.takeSnapshot(t, "s", "a")
	succeed(t, v.Rename(ctx, v.meta(), "a", "c"), v.Rename(ctx, v.meta(), "b", "a"))
	v.wantSnapshots(t, "a@"+point+" b@"+point+" c@s")
	succeed(t, v.Rename(ctx, v.meta(), "c", aside))
	v.wantSnapshots(t, "a@"+point+" b@"+point+" c@s")
	succeed(t, v.ReplaceImage(ctx, v.meta(), aside, "c", "unused"), v.Revert(ctx, v.meta(), "s", "c"))
	if err := v.Revert(ctx, v.meta(), point, "a"); !errors.Is(err, coordinator.ErrNotFound) {
		t.Errorf("revert to the image that had the name: %v", err)
	}
	succeed(t, v.DeleteSnapshot(ctx, v.meta(), point, "a"))
	v.wantSnapshots(t, "b@"+point+" c@s")
	succeed(t, v.DeleteSnapshot(ctx, v.meta(), point, ""))
	v.takeSnapshot(t, point, "c")
	v.wantSnapshots(t, "c@"+point+" c@s")
}
