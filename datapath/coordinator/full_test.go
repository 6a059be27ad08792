package coordinator_test

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// exhaust fills a volume, until the test ends, so far that XFS refuses to punch a hole.
func (v *volume) exhaust(t testing.TB) (filler *os.File) {
	t.Helper()
	root, err := v.MountFD()
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	fd, err := unix.Openat(int(root.Fd()), ".", unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err = errors.Join(err, v.AwaitDeletions()); err != nil {
		t.Fatal(err)
	}
	f := os.NewFile(uintptr(fd), "filler")
	t.Cleanup(func() { f.Close() })
	end := int64(0)
	for step := int64(64 * mib); step >= 4096; step /= 2 {
		for unix.Fallocate(fd, 0, end, step) == nil {
			end += step
		}
	}
	// Each hole in an unwritten extent makes the block map larger; its block is taken again.
	for off := int64(4096); unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, 4096) == nil; off += 8192 {
		for unix.Fallocate(fd, 0, end, 4096) == nil {
			end += 8192
		}
		if off > 64*mib {
			t.Skip("this kernel punches holes on a full volume")
		}
	}
	return f
}

// TestFullVolumeCanBeEmptied frees space on a volume that is too full for XFS to punch a hole.
func TestFullVolumeCanBeEmptied(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	o.write(t, pattern(4*mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	v.exhaust(t)
	for i := range int64(64) { // shared blocks, so the volume stays full
		if err := v.Unmap(ctx, o.call, ranges(i*65536, 65536)); err != nil {
			t.Fatal(err)
		}
	}
	if !bytes.Equal(o.read(t, 0, 4*mib), make([]byte, 4*mib)) {
		t.Error("unmapped blocks have data")
	}
	if err := v.Write(ctx, o.call, pattern(65536, 2), 0, false); !errors.Is(err, filesystem.ErrNoSpace) {
		t.Error("a write got blocks of the reserve pool:", err)
	}
	if err := errors.Join(v.DeleteSnapshot(ctx, v.meta(), "s", ""), v.AwaitDeletions()); err != nil {
		t.Fatal(err)
	}
	o.write(t, pattern(mib, 2), 0)
}

// Hosts fill the volume between the rename of an image and the renames of its snapshots.
func TestSnapshotsFollowOnAFullVolume(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	v.createEmpty(t, "a", "folder/b")
	v.takeSnapshot(t, "s", "a")
	v.withFormat(true).takeSnapshot(t, "t", "a")
	v.takeSnapshot(t, "earlier", "folder/b")
	succeed(t, v.Delete(ctx, v.meta(), "folder/b"), v.AwaitDeletions())
	var filler *os.File
	v.OnStep(func(step string) {
		if step == "renamed" && filler == nil {
			filler = v.exhaust(t)
		}
	})
	succeed(t, v.Rename(ctx, v.meta(), "a", "folder/b"))
	if filler == nil {
		t.Fatal("the volume was not filled")
	}
	v.wantSnapshots(t, "folder/b@earlier folder/b@s folder/b@t")
	if err := v.Revert(ctx, v.meta(), "earlier", "folder/b"); err == nil || !strings.Contains(err.Error(), "earlier image") {
		t.Errorf("revert to the snapshot of the deleted image: %v", err)
	}
}
