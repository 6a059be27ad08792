package coordinator_test

import (
	"errors"
	"os"
	"path"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

const ownerAttribute = "trusted.lunar.owner"

func (v *chainVolume) ownerText(t testing.TB) (text string) {
	t.Helper()
	v.inRoot(t, func(root string) error {
		buf := make([]byte, 256)
		n, err := unix.Getxattr(root, ownerAttribute, buf)
		text = string(buf[:max(n, 0)])
		return err
	})
	return text
}

// nextTick lets the clock of file times advance.
func nextTick() { time.Sleep(25 * time.Millisecond) }

// stripStub removes the attributes of a stub, as a repair may.
func stripStub(p string) error {
	return errors.Join(unix.Removexattr(p, "trusted.lunar.point"), unix.Removexattr(p, "trusted.lunar.incomplete"))
}

// writeOutside changes the image "a" as another program would.
func writeOutside(root string) error {
	f, err := os.OpenFile(root+"/a", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte("x"), mib/2)
	return errors.Join(err, f.Close())
}

func TestDamagedChains(t *testing.T) {
	t.Parallel()
	remove := func(pattern string, i int) func(*testing.T, *chainVolume, string) error {
		return func(t *testing.T, v *chainVolume, root string) error {
			return os.Remove(root + v.chainFiles(t, pattern)[i])
		}
	}
	for name, c := range map[string]struct {
		damage     func(t *testing.T, v *chainVolume, root string) error
		reason     string
		onlyOld    bool
		unverified bool
	}{
		"outside write": {reason: "outside Lunar", damage: func(_ *testing.T, _ *chainVolume, root string) error {
			return writeOutside(root)
		}},
		"time restored": {reason: "outside Lunar", unverified: true, damage: func(t *testing.T, _ *chainVolume, root string) error {
			before, err := os.Stat(root + "/a")
			mustSucceed(t, err, writeOutside(root))
			return os.Chtimes(root+"/a", time.Time{}, before.ModTime())
		}},
		"older release": {reason: "older release", unverified: true, damage: func(_ *testing.T, _ *chainVolume, root string) error {
			return unix.Setxattr(root, ownerAttribute, []byte("c 1"), 0)
		}},
		"record lost": {reason: "record", unverified: true, damage: func(t *testing.T, v *chainVolume, root string) error {
			return unix.Removexattr(root+path.Dir(v.chainFiles(t, "base")[0]), "trusted.lunar.chain")
		}},
		"old layer lost": {reason: "lost", onlyOld: true, damage: remove("layer-*", 0)},
		"new layer lost": {reason: "lost", damage: remove("layer-*", 1)},
		"chain lost": {reason: "lost", damage: func(_ *testing.T, _ *chainVolume, root string) error {
			return os.RemoveAll(root + "/.lunar/chains")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			v := newChainVolume(t)
			a := v.filledImage(t, pattern(mib, 1))
			v.takeSnapshot(t, "old", "a")
			a.write(t, pattern(mib, 2), 0)
			v.takeSnapshot(t, "new", "a")
			a.write(t, pattern(4096, 3), 0)
			v.detach(t, a)
			mustSucceed(t, v.AwaitChainCleanup(ctx))
			nextTick()
			v.inRoot(t, func(root string) error { return c.damage(t, v, root) })
			mustSucceed(t, v.SyncAndShutDown()) // a clean end would record the chain again
			v.nextTerm(t)

			a = v.attach(t, "a")
			a.write(t, pattern(mib, 4), 0)
			v.takeSnapshot(t, "later", "a")
			a.write(t, pattern(mib, 5), 0)
			v.nextTerm(t) // the damage is remembered, and does not spread
			v.wantSnapshot(t, "later", pattern(mib, 4))
			v.wantDamaged(t, "old", c.reason)
			if s := v.listed(t, "old"); s.Unverified != c.unverified {
				t.Errorf("the snapshot is listed as %+v", s)
			}
			if c.onlyOld {
				v.wantSnapshot(t, "new", pattern(mib, 2))
			} else {
				v.wantDamaged(t, "new", c.reason)
			}
			v.reflink.Store(true)
			if err := v.Parts().Snapshots.ConvertSnapshots(ctx, nil); !errors.Is(err, coordinator.ErrDamaged) ||
				!strings.Contains(err.Error(), "a@old") {
				t.Error("conversion:", err)
			}
			v.dropSnapshot(t, "old")
			v.dropSnapshot(t, "new")
			mustSucceed(t, v.Parts().Snapshots.ConvertSnapshots(ctx, nil))
		})
	}
}

func (v *chainVolume) wantDamaged(t *testing.T, name, reason string) {
	t.Helper()
	s := v.listed(t, name)
	if !strings.Contains(s.Damaged, reason) {
		t.Errorf("snapshot %s is listed with the damage %q", name, s.Damaged)
	}
	_, _, attachErr := v.Attach(ctx, "n1", protocol.SnapshotPath(name, "a"), noopHolder{})
	_, mapErr := v.Parts().Comparer.MapSnapshot(ctx, s, protocol.Snapshot{})
	for i, err := range []error{
		attachErr, mapErr, v.CloneSnapshot(ctx, v.meta(), name, "a", "clone"), v.Revert(ctx, v.meta(), name, "a"),
		v.Parts().Snapshots.CopySnapshot(ctx, v.meta(), name, "copy"),
	} {
		if !errors.Is(err, coordinator.ErrDamaged) {
			t.Errorf("use %d of the damaged snapshot %s: %v", i, name, err)
		}
	}
}

// None of Lunar's own changes breaks the seal, even if the power fails afterwards and another cluster takes the volume.
func TestChainStaysSealed(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	content := append(pattern(20*mib, 1), make([]byte, 4*mib)...)
	a := v.image(t, "a", 24*mib)
	a.write(t, content[:20*mib], 0)
	v.takeSnapshot(t, "s", "a")
	if owner := v.ownerText(t); strings.Count(owner, " ") < 2 {
		t.Errorf("release 0.7 would accept the owner %q", owner)
	}
	modified := time.Now().Add(-time.Hour).UnixNano()
	for name, change := range map[string]func() error{
		"overwrite":     func() error { return v.Write(ctx, a.call, pattern(4096, 2), 0, true) },
		"first write":   func() error { return v.Write(ctx, a.call, pattern(4096, 2), 21*mib, false) },
		"partial write": func() error { return v.WriteBytes(ctx, a.call, []byte("x"), 22*mib+1) },
		"append":        func() error { return v.WriteBytes(ctx, a.call, []byte("x"), 30*mib) },
		"unmap":         func() error { return v.Unmap(ctx, a.call, []layout.Range{{Off: mib, Len: 12 * mib}}) },
		"copy":          func() error { return v.Copy(ctx, a.call, 14*mib, a.call, layout.Range{Off: 16 * mib, Len: mib}) },
		"times":         func() error { return v.ChangeFile(ctx, v.meta(), "a", protocol.FileChange{Modified: &modified}) },
		"clone":         func() error { return v.Clone(ctx, v.meta(), "a", "b") },
		"identity": func() error {
			identity := protocol.AttributeChange{Name: coordinator.DiskAttribute, Value: []byte("x")}
			return v.ChangeAttribute(ctx, v.meta(), "a", identity)
		},
		"rename": func() error {
			v.detach(t, a)
			return errors.Join(v.Rename(ctx, v.meta(), "a", "c"), v.MoveFile(ctx, v.meta(), "c", "a", true))
		},
		"reflink snapshot": func() error {
			v.reflink.Store(true)
			v.takeSnapshot(t, "plain", "a")
			return v.AwaitSnapshots(ctx)
		},
		"resize": func() error {
			st, err := v.Stat(ctx, "a")
			return errors.Join(err, v.Resize(ctx, v.meta(), "a", st.Size+mib, false))
		},
	} {
		nextTick()
		mustSucceed(t, change())
		mustSucceed(t, v.SyncAndShutDown())
		v.nextTerm(t, func(o *coordinator.Options) {
			o.Cluster = strings.ReplaceAll(name, " ", "-")
			o.TakeOver = true
		})
		if s := v.listed(t, "s"); s.Damaged != "" {
			t.Fatalf("after the change %q: %s", name, s.Damaged)
		}
		a = v.attach(t, "a")
	}
	v.wantSnapshot(t, "s", content)
}

// The chain of a converted snapshot stays while the snapshot is open. Its damage does not concern the plain file.
func TestChainDamageSparesAConvertedSnapshot(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0)
	v.attach(t, protocol.SnapshotPath("s", "a"))
	v.reflink.Store(true)
	if err := v.Parts().Snapshots.ConvertSnapshots(ctx, nil); !errors.Is(err, coordinator.ErrInUse) {
		t.Fatal(err)
	}
	v.nextTerm(t, func(o *coordinator.Options) { o.Repaired = true })
	v.wantSnapshot(t, "s", pattern(mib, 1))
	mustSucceed(t, v.Parts().Snapshots.ConvertSnapshots(ctx, nil))
}

// An unverified snapshot is read only by those who ask for it, even while it is open.
func TestUnverifiedSnapshotOnRequest(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0)
	v.inRoot(t, func(root string) error { return unix.Setxattr(root, ownerAttribute, []byte("c 1"), 0) })
	v.nextTerm(t)
	if s := v.listed(t, "s"); !s.Unverified {
		t.Errorf("the snapshot is listed as %+v", s)
	}
	accepted := protocol.AcceptUnverified("s")
	wantBytes(t, "the snapshot", v.attach(t, protocol.SnapshotPath(accepted, "a")).read(t, 0, mib), pattern(mib, 1))
	if _, _, err := v.Attach(ctx, "n1", protocol.SnapshotPath("s", "a"), noopHolder{}); !errors.Is(err, coordinator.ErrUnverified) {
		t.Error("a second holder that has not accepted it:", err)
	}
	v.wantDamaged(t, "s", "older release")
	mustSucceed(t, v.CloneSnapshot(ctx, v.meta(), accepted, "a", "b"))
	wantBytes(t, "the clone", v.plainFile(t, "b"), pattern(mib, 1))
}
