package datapath

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// These tests leave blocks in a file's copy-on-write fork, over blocks that FIEMAP calls written and
// unshared. XFS moves those when they are overwritten.

func (n *node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *node) snapshot(name string, paths ...string) {
	n.t.Helper()
	_, err := n.vol.Snapshot(ctx, name, paths)
	n.must(err)
}

// inspect calls fn with a file of the mounted volume.
func (n *node) inspect(path string, fn func(*os.File) error) {
	n.t.Helper()
	root, err := n.coord.MountFD()
	n.must(err)
	defer root.Close()
	f, err := os.Open(filesystem.ProcPath(root) + "/" + path)
	n.must(err)
	n.must(errors.Join(fn(f), f.Close()))
}

// awaitUnshared waits until XFS no longer shares the block at off.
func (n *node) awaitUnshared(path string, off int64) {
	n.t.Helper()
	eventually.True(n.t, "a block of its own", func() (own bool) {
		n.inspect(path, func(f *os.File) error {
			extents, err := filesystem.Extents(f, layout.Range{Off: off, Len: 1})
			own = len(extents) == 1 && extents[0].State == layout.Written
			return err
		})
		return own
	})
}

// checkOverwrite has a neighbour overwrite a block that the remote node is granted, which must then
// read the new data. It returns the state in which the block is granted after that.
func (n *node) checkOverwrite(path string, off int64) layout.State {
	n.t.Helper()
	im, other := n.open(path), n.openAsNeighbour(path)
	for seed := range byte(2) {
		granted := n.awaitGrant(im, off)
		other.write(pattern(4096, 100+seed), off)
		if !bytes.Equal(read(n.t, im, off, 4096), pattern(4096, 100+seed)) {
			n.t.Fatalf("the remote node reads old data by %v", granted)
		}
	}
	return n.awaitGrant(im, off).State
}

// startWithHintedImage starts a remote node on a volume with a.img as qemu-img makes it, and leaves
// a spare block over the block at hinted.
func startWithHintedImage(t *testing.T, script string, share func(*node)) (*node, *neighbour) {
	device := scratchDevice(t, filesystem.XFS, 400*mib).Path
	prepareFiles(t, device, "qemu-img create -q -f raw -o extent_size_hint=1M a.img 8M; "+script)
	n := start(t, device, 1, overTheWire)
	other := n.openAsNeighbour("a.img")
	share(n)
	other.write(pattern(4096, 2), hinted)
	other.write(pattern(4096, 3), 0)
	return n, other
}

const hinted = 512 << 10

func TestHintedImageIsNotOverwrittenInPlace(t *testing.T) {
	const data = "dd if=/dev/urandom of=a.img bs=8k count=1 conv=notrunc status=none; "
	for name, c := range map[string]struct {
		script string
		share  func(*node)
	}{
		"snapshot":   {data, func(n *node) { n.snapshot("s", "a.img") }},
		"clone":      {data, func(n *node) { n.must(n.vol.Clone(ctx, "a.img", "b.img")) }},
		"cp reflink": {data + "cp --reflink a.img b.img", func(*node) {}},
		"copy": {data + "truncate -s 8M b.img", func(n *node) {
			from, to := n.openAsNeighbour("a.img"), n.openAsNeighbour("b.img")
			n.must(n.coord.Copy(ctx, to.call, 0, from.call, layout.Range{Len: 8192}))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			n, _ := startWithHintedImage(t, c.script, c.share)
			n.checkOverwrite("a.img", hinted)
		})
	}
}

func TestHintedImageIsWritableAgainAfterItsSnapshot(t *testing.T) {
	for name, reopen := range map[string]bool{"open": false, "closed meanwhile": true} {
		t.Run(name, func(t *testing.T) {
			n, other := startWithHintedImage(t, "dd if=/dev/urandom of=a.img bs=8k count=1 conv=notrunc status=none",
				func(n *node) { n.snapshot("s", "a.img") })
			if reopen {
				other.close()
			}
			n.must(n.vol.DeleteSnapshot(ctx, "s", ""))
			n.awaitUnshared("a.img", 4096)
			eventually.True(t, "a grant for writing", func() bool {
				return n.checkOverwrite("a.img", hinted) == layout.Written
			})
		})
	}
}

func TestHintAloneCostsNoGrant(t *testing.T) {
	n, _ := startWithHintedImage(t, "true", func(*node) {})
	if e := n.awaitGrant(n.open("a.img"), hinted); e.State != layout.Written {
		t.Errorf("granted %v", e)
	}
}

// Files inherit the hint of their folder. A revert makes a new file too.
func TestNewImagesInheritNoHint(t *testing.T) {
	device := scratchDevice(t, filesystem.XFS, 400*mib).Path
	prepareFiles(t, device, "xfs_io -c 'extsize 1m' .; head -c 1M /dev/urandom >old.img")
	n := start(t, device, 1, overTheWire)
	n.must(n.vol.Create(ctx, "thick.img", protocol.CreateOptions{Size: mib, Thick: true}))
	n.must(n.vol.Clone(ctx, "old.img", "clone.img"))
	n.snapshot("s", "old.img")
	n.must(n.coord.Revert(ctx, protocol.Meta{Key: protocol.NewKey(), Epoch: 1}, "s", "old.img"))
	for _, path := range []string{"thick.img", "clone.img", "old.img"} {
		other := n.openAsNeighbour(path)
		other.write(pattern(mib, 1), 0)
		n.snapshot("of-"+path, path)
		if state := n.checkOverwrite(path, 0); state != layout.Written {
			t.Errorf("%s is granted as %v", path, state)
		}
	}
}

// startAfterFailedCopyOnWrite lets a write to shared blocks run out of space. It leaves those that it
// has got, with its data, over the start of a.img.
func startAfterFailedCopyOnWrite(t *testing.T) (*node, *neighbour) {
	n := start(t, scratchDevice(t, filesystem.XFS, 400*mib).Path, 1, overTheWire)
	n.must(n.vol.Create(ctx, "a.img", protocol.CreateOptions{Size: 64 * mib}))
	other := n.openAsNeighbour("a.img")
	other.write(pattern(4096, 1), 32*mib) // so that the start has two extents, a small one first
	other.write(pattern(256<<10, 1), 0)
	other.write(pattern(4096, 1), 48*mib)
	other.write(pattern(16*mib, 1), 256<<10)
	n.snapshot("s", "a.img")
	space, err := n.vol.Space(ctx)
	n.must(err)
	n.must(n.vol.Create(ctx, "filler", protocol.CreateOptions{Size: space.Free&^(mib-1) - mib, Thick: true}))
	if err := n.coord.Write(ctx, other.call, pattern(8*mib, 2), 0, false); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("write to a full volume: %v", err)
	}
	n.must(errors.Join(n.vol.Delete(ctx, "filler"), n.vol.DeleteSnapshot(ctx, "s", "")))
	n.awaitUnshared("a.img", 0)
	return n, other
}

// XFS takes the rest of a partly written block from the spare block, if the file has a hole there.
func TestFailedWriteDoesNotReturnAfterAnUnmap(t *testing.T) {
	n, other := startAfterFailedCopyOnWrite(t)
	n.must(n.coord.Unmap(ctx, other.call, []layout.Range{{Len: mib}}))
	want := make([]byte, 4*4096)
	other.write(pattern(512, 3), 1024)
	copy(want[1024:], pattern(512, 3))
	n.must(n.coord.WriteBytes(ctx, other.call, []byte("across"), 3*4096-3))
	copy(want[3*4096-3:], "across")
	if !bytes.Equal(read(t, n.open("a.img"), 0, len(want)), want) {
		t.Error("there is other data than zeroes around the writes")
	}
}

// Linux 6.1, which `make direct` runs, does that. The newest kernels do not.
func TestFailedWriteDoesNotReturnOnAnOlderKernel(t *testing.T) {
	loopdev.NeedsDirect(t)
	TestFailedWriteDoesNotReturnAfterAnUnmap(t)
}

func TestOverwriteAfterFailedCopyOnWrite(t *testing.T) {
	n, other := startAfterFailedCopyOnWrite(t)
	other.close()
	if state := n.checkOverwrite("a.img", 0); state != layout.Written {
		t.Errorf("after a write the block is granted as %v", state)
	}
}

// A file that Lunar has never opened has XFS's default, by which 32 blocks are set aside when the
// rest of a shared last block is zeroed.
func TestOverwriteAfterResizeOfClosedCopy(t *testing.T) {
	device := scratchDevice(t, filesystem.XFS, 400*mib).Path
	prepareFiles(t, device, "head -c 1M /dev/urandom >a.img; cp --reflink a.img b.img; "+
		"xfs_io -c 'cowextsize 4k' -c 'pwrite -q 0 4k' -c fsync -c 'cowextsize 0' a.img")
	n := start(t, device, 1, overTheWire)
	n.must(n.coord.Resize(ctx, protocol.Meta{Key: protocol.NewKey(), Epoch: 1}, "a.img", 64<<10+512, true))
	n.checkOverwrite("a.img", 0)
}
