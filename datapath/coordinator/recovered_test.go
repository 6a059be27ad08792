package coordinator_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

func (v *volume) checkOrigin(p string) error {
	origin, err := v.OriginOf(p)
	if err == nil && origin != p {
		err = fmt.Errorf("%s has the origin %q", p, origin)
	}
	return err
}

// patternImage makes an image of one MiB with a pattern.
func (v *volume) patternImage(t testing.TB, p string, seed byte) {
	t.Helper()
	o := v.image(t, p, mib)
	o.write(t, pattern(mib, seed), 0)
	mustSucceed(t, v.Detach(ctx, o.call, o.id))
}

func (v *volume) wantPattern(t testing.TB, p string, seed byte) {
	t.Helper()
	o := v.attach(t, p)
	wantBytes(t, p, o.read(t, 0, mib), pattern(mib, seed))
	mustSucceed(t, v.Detach(ctx, o.call, o.id))
}

// wantRecovered checks the origins of all recovered images, by their names in lost+found.
func (v *volume) wantRecovered(t testing.TB, want map[string]string) {
	t.Helper()
	all, err := v.Recovered(ctx)
	mustSucceed(t, err)
	got := map[string]string{}
	for _, r := range all {
		got[r.Path[len("lost+found/"):]] = r.Origin
	}
	if !maps.Equal(got, want) {
		t.Fatalf("the recovered images are %q, not %q", got, want)
	}
}

func TestEveryImageHasItsOrigin(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		mustSucceed(t, v.Create(ctx, v.meta(), "d/a", protocol.CreateOptions{Size: mib}), v.checkOrigin("d/a"))
		mustSucceed(t, v.MakeFile(ctx, v.meta(), "d/b", protocol.NewFile{Mode: unix.S_IFREG | 0o600}), v.checkOrigin("d/b"))
		mustSucceed(t, v.Rename(ctx, v.meta(), "d/a", "d/e/a"), v.checkOrigin("d/e/a"))
		mustSucceed(t, v.MoveFile(ctx, v.meta(), "d/b", "d/c", false), v.checkOrigin("d/c"))
		mustSucceed(t, v.MoveFile(ctx, v.meta(), "d/e/a", "d/c", true), v.checkOrigin("d/c"))
		mustSucceed(t, v.ReplaceImage(ctx, v.meta(), "d/c", "d/e/a", "unused"), v.checkOrigin("d/e/a"))
		mustSucceed(t, v.MoveFile(ctx, v.meta(), "d", "f", false))
		eventually.NoError(t, "the origin follows its folder", func() error { return v.checkOrigin("f/e/a") })

		mustSucceed(t, v.SetOrigin("f/e/a", ""))
		v.SweepOrigins()
		mustSucceed(t, v.checkOrigin("f/e/a"), v.SetOrigin("f/e/a", "outdated"))
		o := v.attach(t, "f/e/a")
		mustSucceed(t, v.checkOrigin("f/e/a"), v.Detach(ctx, o.call, o.id))
		manifest := protocol.ReplicaFolder + "id/points/p"
		mustSucceed(t, v.Create(ctx, v.meta(), manifest, protocol.CreateOptions{Size: mib}), v.SetOrigin(manifest, ""))
		v.SweepOrigins()
		mustSucceed(t, v.checkOrigin(manifest))
		if v.FS() != filesystem.XFS {
			return
		}
		v.withFormat(true).takeSnapshot(t, "s", "f/e/a")
		mustSucceed(t, v.Clone(ctx, v.meta(), "f/e/a", "clone"), v.checkOrigin("clone"))
		mustSucceed(t, v.CloneSnapshot(ctx, v.meta(), "s", "f/e/a", "old"), v.checkOrigin("old"))
		mustSucceed(t, v.Revert(ctx, v.meta(), "s", "f/e/a"), v.checkOrigin("f/e/a"))
	})
}

func TestRecoveredImageGoesBack(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		v.patternImage(t, "vms/a", 1)
		v.patternImage(t, "b", 2)
		v.patternImage(t, "c", 3)
		mode, owner := uint32(0o750), uint32(64)
		mustSucceed(t, v.ChangeFile(ctx, v.meta(), "vms", protocol.FileChange{Mode: &mode, GID: &owner}))
		before, err := v.Stat(ctx, "vms/a")
		mustSucceed(t, err, v.SetOrigin("c", ""), v.LoseName("vms", "1"), v.LoseName("b", "2"), v.LoseName("c", "3"))
		v.wantRecovered(t, map[string]string{"1/a": "vms/a", "2": "b", "3": ""})
		if all, err := v.List(ctx); err != nil || len(all) > 0 {
			t.Error("the list of images:", all, err)
		}
		if _, err := v.Snapshot(ctx, v.meta(), "s", []string{"lost+found/2"}); !errors.Is(err, coordinator.ErrPath) {
			t.Error("a snapshot of a recovered image:", err)
		}
		v.wantPattern(t, "lost+found/2", 2)
		v.wantRecovered(t, map[string]string{"1/a": "vms/a", "2": "b", "3": ""})

		m := v.meta()
		m.Image = before.ID
		mustSucceed(t, v.Rename(ctx, m, "lost+found/1/a", "vms/a"))
		m.Key, m.Retry = v.meta().Key, true // as if the record of the call were lost
		mustSucceed(t, v.Rename(ctx, m, "lost+found/1/a", "vms/a"))
		if after, err := v.Stat(ctx, "vms/a"); err != nil || after.ID != before.ID {
			t.Error("the image is another file:", after, err)
		}
		if f, err := v.File(ctx, "vms"); err != nil || f.Mode&0o777 != mode || f.GID != owner {
			t.Error("its folder:", f, err)
		}

		v.patternImage(t, "b", 4)
		if err := v.Rename(ctx, v.meta(), "lost+found/2", "b"); !errors.Is(err, coordinator.ErrExists) {
			t.Error("a path that is taken:", err)
		}
		mustSucceed(t, v.Rename(ctx, v.meta(), "lost+found/2", "new/b"), v.checkOrigin("new/b"))
		mustSucceed(t, v.Delete(ctx, v.meta(), "lost+found/3"))
		v.wantRecovered(t, nil)
		v.wantPattern(t, "vms/a", 1)
		v.wantPattern(t, "new/b", 2)
		v.wantPattern(t, "b", 4)
	})
}

func TestRecoveredImageKeepsItsSnapshots(t *testing.T) {
	t.Parallel()
	eachSnapshotFormat(t, func(t *testing.T, copyBeforeWrite bool) {
		v := scratch(t, filesystem.XFS).withFormat(copyBeforeWrite)
		for _, c := range []struct{ path, origin, to string }{
			{"same", "same", "same"}, {"renamed", "renamed", "other"}, {"unknown", "", "unknown"}, {"stale", "earlier", "stale"},
		} {
			v.patternImage(t, c.path, 1)
			v.takeSnapshot(t, c.path, c.path)
			o := v.attach(t, c.path)
			o.write(t, pattern(mib, 2), 0)
			mustSucceed(t, v.Detach(ctx, o.call, o.id), v.AwaitSnapshots(ctx))
			mustSucceed(t, v.SetOrigin(c.path, c.origin), v.LoseName(c.path, "7"))
			if copyBeforeWrite { // its chain tells its path
				c.origin = c.path
				mustSucceed(t, v.AwaitChainCleanup(ctx))
			}
			v.wantRecovered(t, map[string]string{"7": c.origin})
			if c.origin == c.path {
				v.patternImage(t, "stranger", 3)
				for _, err := range []error{
					v.Create(ctx, v.meta(), c.path, protocol.CreateOptions{Size: mib}), v.Rename(ctx, v.meta(), "stranger", c.path),
				} {
					if !errors.Is(err, coordinator.ErrInUse) {
						t.Errorf("another image takes the path %s: %v", c.path, err)
					}
				}
				mustSucceed(t, v.Delete(ctx, v.meta(), "stranger"))
			}
			mustSucceed(t, v.Rename(ctx, v.meta(), "lost+found/7", c.to))
			v.wantPattern(t, c.to, 2)
			mustSucceed(t, v.Revert(ctx, v.meta(), c.path, c.to))
			v.wantPattern(t, c.to, 1)
		}
	})
}

// The files of a chain are in lost+found without their names, or in their folder. Those of release 0.8 have no origin.
func TestFilesOfChainsAreNoRecoveredImages(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(4096, 2), 0)
	files := v.chainFiles(t, "*")
	v.inRoot(t, func(root string) error {
		err := errors.Join(os.MkdirAll(root+"/lost+found/9", 0o700), os.Link(root+"/a", root+"/lost+found/9/base"))
		for i, p := range files {
			err = errors.Join(err, os.Link(root+p, fmt.Sprintf("%s/lost+found/%d", root, i)))
		}
		return err
	})
	v.wantRecovered(t, nil)
	for i := 1; i < len(files); i++ { // all but base
		p := fmt.Sprint("lost+found/", i)
		mustSucceed(t, v.SetOrigin(p, ""))
		_, openErr := v.tryAttach(p)
		if openErr == nil || v.Delete(ctx, v.meta(), p) == nil || v.Rename(ctx, v.meta(), p, "b") == nil ||
			v.Clone(ctx, v.meta(), p, "b") == nil {
			t.Errorf("%s is taken for an image", files[i])
		}
	}
	v.wantRecovered(t, nil)
}

// An older release has renamed db to old, and made a new db. It has recorded neither path.
func TestOutdatedOriginTakesNoSnapshots(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"old first", "db first", "old elsewhere"} {
		t.Run(name, func(t *testing.T) {
			v := scratch(t, filesystem.XFS).withFormat(false)
			for i, p := range []string{"old", "db"} {
				v.patternImage(t, p, byte(i))
				v.takeSnapshot(t, "of-"+p, p)
			}
			mustSucceed(t, v.AwaitSnapshots(ctx), v.SetOrigin("old", "db"), v.SetOrigin("db", ""))
			mustSucceed(t, v.LoseName("old", "1"), v.LoseName("db", "2"))
			if err := v.Rename(ctx, v.meta(), "lost+found/2", "db"); !errors.Is(err, coordinator.ErrInUse) {
				t.Fatal("an image without an origin takes a path that another one awaits:", err)
			}
			to := "old"
			switch name {
			case "db first":
				mustSucceed(t, v.SetOrigin("lost+found/2", "db"), v.Rename(ctx, v.meta(), "lost+found/2", "db"))
			case "old elsewhere":
				to = "elsewhere"
			}
			mustSucceed(t, v.Rename(ctx, v.meta(), "lost+found/1", to))
			if name != "db first" {
				mustSucceed(t, v.Rename(ctx, v.meta(), "lost+found/2", "db"))
			}
			mustSucceed(t, v.Revert(ctx, v.meta(), "of-db", "db"))
			v.wantPattern(t, "db", 1)
			if to == "old" {
				mustSucceed(t, v.Revert(ctx, v.meta(), "of-old", "old"))
				v.wantPattern(t, "old", 0)
			}
		})
	}
}

func TestRescuedSnapshotTellsNoOrigin(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	v.patternImage(t, "a", 1)
	v.takeSnapshot(t, "s", "a")
	id := path.Base(path.Dir(v.chainFiles(t, "base")[0]))
	v.inRoot(t, func(root string) error {
		folder := root + "/.lunar/chained/"
		mustSucceed(t, os.Rename(folder+"s/a", folder+"s/"+id))
		return os.Rename(folder+"s", folder+"recovered-"+id)
	})
	v.nextTerm(t)
	mustSucceed(t, v.LoseName("a", "7"))
	v.wantRecovered(t, map[string]string{"7": "a"})
}
