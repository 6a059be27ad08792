package convert

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/drbdmeta"
	"lunar/datapath/md"
	"lunar/internal/eventually"
)

// loadRelease returns the disks of the mirror that release 0.8 has stored. The second lacks the last writes.
func loadRelease(t *testing.T) (r recording) {
	f, err := os.Open("../../../test/e2e/fixtures/testdata/0.8-mirror.tar.zst")
	must(t, err)
	defer f.Close()
	unpacked, err := zstd.NewReader(f)
	must(t, err)
	defer unpacked.Close()
	for archive := tar.NewReader(unpacked); len(r.Disks) < 2; {
		h, err := archive.Next()
		must(t, err)
		if !strings.HasSuffix(h.Name, "-vdb") {
			continue
		}
		im, p := image{h.Size, map[int64][]byte{}}, make([]byte, block)
		for at := int64(0); at < h.Size; at += block {
			_, err := io.ReadFull(archive, p)
			must(t, err)
			if !bytes.Equal(p, zeros) {
				im.Blocks[at] = slices.Clone(p)
			}
		}
		r.Disks = append(r.Disks, im)
	}
	return r
}

func TestMirrorOfTheRelease(t *testing.T) {
	r := loadRelease(t)
	for _, current := range [][]string{{"a"}, nil, nodes} {
		w := worldOf(t, r, recordOf(t, r, r.Disks[0].Size, current...))
		must(t, w.decide(nodes...))
		w.finish(nodes...)
		w.checkDone("a")
	}
	// An administrator has chosen the stale copy, or the record has missed a disk failure.
	w := worldOf(t, r, recordOf(t, r, r.Disks[0].Size, "b"))
	if got := w.outcome(w.decide(nodes...)); got != "ask" {
		t.Errorf("the copy that is behind is current: got %s", got)
	}
}

// kernelMirror is a recording on loop devices, for which the conversion has been decided.
type kernelMirror struct {
	md.Array
	t     *testing.T
	db    *testStore
	disks map[string]*loopdev.Loop
	size  int64 // of DRBD's data; the array may be larger
}

func withDevice(t *testing.T, path string, use func(*device.Device)) {
	d, err := device.Open(path)
	must(t, err)
	defer func() { must(t, d.Close()) }()
	use(d)
}

func newKernelMirror(t *testing.T, r recording, m records.Mirror, sector uint32) *kernelMirror {
	if md.CheckHost() != nil {
		must(t, exec.Command("modprobe", "raid1").Run())
	}
	k := &kernelMirror{md.ArrayOf(volumeID), t, &testStore{fuse: &fuse{}}, map[string]*loopdev.Loop{}, 0}
	found := map[string]Evidence{}
	for i, node := range nodes {
		k.disks[node] = loopdev.Scratch(t, r.Disks[i].Size, loopdev.Options{BlockSize: sector, Buffered: true})
		f, err := os.OpenFile(k.disks[node].Path, os.O_WRONLY, 0)
		must(t, err)
		for at, p := range r.Disks[i].Blocks {
			_, err := f.WriteAt(p, at)
			must(t, err)
		}
		must(t, errors.Join(f.Sync(), f.Close()))
		withDevice(t, k.disks[node].Path, func(d *device.Device) {
			found[node], err = Inspect(d, &m, node)
			must(t, err)
		})
	}
	m, err := Decide(m, found, time.Now())
	must(t, err)
	k.db.put(m)
	k.size = found["a"].Size
	t.Cleanup(func() { must(t, k.Stop(context.WithoutCancel(t.Context()))) })
	return k
}

// convert converts a node's disk, and cuts it to the size of a leg.
func (k *kernelMirror) convert(node string) md.Leg {
	disk := k.disks[node]
	withDevice(k.t, disk.Path, func(d *device.Device) {
		must(k.t, Copy(k.t.Context(), k.db, volumeID, node, d))
		if isCopy, err := d.HasMirrorMetadata(); err != nil || !isCopy {
			k.t.Fatalf("the disk could be taken for a plain volume: %v", err)
		}
	})
	m := k.db.get()
	must(k.t, disk.Limit(uint64(md.LegSize(m.Copy(node).DiskSize))))
	return md.Leg{Path: disk.Path}
}

func (k *kernelMirror) awaitInSync() {
	eventually.True(k.t, "two members in sync", func() bool {
		s, err := k.Status()
		must(k.t, err)
		return len(s.Members) == 2 && s.Members[0].State == md.InSync && s.Members[1].State == md.InSync
	})
}

// compare reads all of the array that DRBD had.
func (k *kernelMirror) compare(want image) {
	k.t.Helper()
	withDevice(k.t, k.Path(), func(d *device.Device) {
		size, err := d.Size()
		if err != nil || size != k.db.get().Size {
			k.t.Fatalf("the array has %d bytes: %v", size, err)
		}
		got, expected, source := device.AlignedBuffer(1<<20), make([]byte, 1<<20), newDisk(want, nil)
		for at := int64(0); at < size; at += int64(len(got)) {
			_, err := d.ReadAt(got, at)
			must(k.t, err)
			source.ReadAt(expected, at)
			if n := min(k.size-at, int64(len(got))); !bytes.Equal(got[:n], expected[:n]) {
				k.t.Fatalf("the MiB at %d differs from the source", at)
			}
		}
	})
}

func TestSourceFillsTheSpare(t *testing.T) {
	loopdev.NeedsDirect(t)
	for name, sector := range map[string]uint32{"release": 512, "resyncing": 4096, "half-grown": 512} {
		t.Run(name, func(t *testing.T) {
			var r recording
			diskSize := int64(firstDiskSize)
			if name == "release" {
				r = loadRelease(t)
				diskSize = r.Disks[0].Size
			} else {
				r = load(t, name)
			}
			k := newKernelMirror(t, r, recordOf(t, r, diskSize, "a"), sector)
			must(t, k.Assemble(t.Context(), k.convert("a")))
			k.compare(r.Disks[0])
			b := k.convert("b")
			must(t, k.Add(b, md.InFull))
			k.awaitInSync()
			must(t, k.Stop(t.Context()))
			must(t, k.Assemble(t.Context(), b))
			k.compare(r.Disks[0])
			if name == "release" {
				if out, err := exec.Command("xfs_repair", "-n", "-m", "64", k.Path()).CombinedOutput(); err != nil {
					t.Errorf("xfs_repair: %v: %s", err, out)
				}
			}
		})
	}
}

// The bits must outlast terms without the second copy, and the resync must copy nothing else.
func TestStaleCopyGetsOnlyWhatDRBDHadMarked(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := loadRelease(t)
	k := newKernelMirror(t, r, recordOf(t, r, r.Disks[0].Size, "a"), 512)
	a, b := k.convert("a"), k.convert("b")
	want, canary := newDisk(r.Disks[0], nil).image, device.AlignedBuffer(block)
	copy(canary, "not resynced")
	at := k.size - block
	want.Blocks[at] = canary
	withDevice(t, b.Path, func(d *device.Device) {
		_, err := d.WriteAt(canary, at)
		must(t, errors.Join(err, d.Sync()))
	})
	must(t, k.Assemble(t.Context(), a))
	must(t, k.Stop(t.Context()))
	must(t, k.Assemble(t.Context(), a))
	must(t, k.Add(b, md.ByBitmap))
	k.awaitInSync()
	must(t, k.Stop(t.Context()))
	must(t, k.Assemble(t.Context(), b))
	k.compare(want)
}

func TestEqualCopiesNeedNoResync(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, name := range []string{"clean", "enlarged", "grown"} {
		t.Run(name, func(t *testing.T) {
			r := load(t, name)
			k := newKernelMirror(t, r, recordOf(t, r, firstDiskSize, nodes...), 512)
			must(t, k.Assemble(t.Context(), k.convert("a"), k.convert("b")))
			s, err := k.Status()
			if err != nil || s.Action != md.Idle || len(s.Members) != 2 || s.Members[0].State != md.InSync ||
				s.Members[1].State != md.InSync {
				t.Fatalf("the array is %+v: %v", s, err)
			}
			k.compare(r.Disks[0])
			if result, err := k.Check(t.Context(), md.Range{Length: s.Size}); err != nil || result.Different != 0 {
				t.Errorf("the copies differ: %+v, %v", result, err)
			}
		})
	}
}

// The second of two equal copies is absent until the array has been written, and is then formatted as in sync.
func TestEqualCopyThatReturnsLateGetsTheWrites(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := load(t, "clean")
	k := newKernelMirror(t, r, recordOf(t, r, firstDiskSize, nodes...), 512)
	a := k.convert("a")
	must(t, k.Assemble(t.Context(), a))
	want, data := newDisk(r.Disks[0], nil).image, device.AlignedBuffer(block)
	copy(data, "later")
	at := drbdmeta.DataSize(firstDiskSize) - block
	want.Blocks[at] = data
	withDevice(t, k.Path(), func(d *device.Device) {
		_, err := d.WriteAt(data, at)
		must(t, errors.Join(err, d.Sync()))
	})
	must(t, k.Stop(t.Context()))
	b := k.convert("b")
	var superblocks []md.Superblock
	for _, leg := range []md.Leg{a, b} {
		withDevice(t, leg.Path, func(d *device.Device) {
			s, err := md.ReadSuperblock(d, firstDiskSize)
			must(t, err)
			superblocks = append(superblocks, s)
		})
	}
	if superblocks[0].SameStop(superblocks[1]) || superblocks[0].Events <= superblocks[1].Events {
		t.Errorf("the late copy looks current: %+v", superblocks)
	}
	must(t, k.Assemble(t.Context(), a))
	must(t, k.Add(b, md.ByBitmap))
	k.awaitInSync()
	must(t, k.Stop(t.Context()))
	must(t, k.Assemble(t.Context(), b))
	k.compare(want)
}
