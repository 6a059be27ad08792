package diskfile

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"testing/synctest"

	"lunar/appliance/api"
	"lunar/internal/eventually"
	"lunar/internal/limittest"
	"lunar/internal/memory"
)

const testBudget = 64 << 20

// within returns the request for an upload that draws on b.
func within(b *memory.Budget, name string, files fileSet) ImportRequest {
	return ImportRequest{Path: name, Folder: files, Memory: b}
}

// isFree reports whether all of b can be reserved at once.
func isFree(b *memory.Budget) bool {
	noWait, cancel := context.WithCancel(context.Background())
	cancel()
	return b.Run(noWait, func(r *memory.Reservation) error { return r.Grow(b.Size()) }) == nil
}

// whileTaken calls test with a budget that other work has taken.
func whileTaken(t *testing.T, test func(*memory.Budget)) {
	t.Helper()
	b := memory.NewBudget(testBudget)
	must(t, b.Run(t.Context(), func(r *memory.Reservation) error {
		must(t, r.Grow(testBudget))
		test(b)
		return nil
	}))
}

// fragmentedVMDK returns a split VMDK whose grains all lie in the same sector, so that each is a span.
func fragmentedVMDK(grains int) fileSet {
	le, extent := binary.LittleEndian, make([]byte, 4*sector+4*grains)
	copy(extent, "KDMV")
	le.PutUint64(extent[vmdkCapacity:], uint64(grains))
	le.PutUint64(extent[vmdkGrainSize:], 1)
	le.PutUint32(extent[vmdkPerTable:], uint32(grains))
	le.PutUint64(extent[vmdkDirectory:], 1)
	le.PutUint32(extent[sector:], 4)
	for i := range grains {
		le.PutUint32(extent[4*sector+4*i:], 2)
	}
	line := fmt.Sprintf(`RW %d SPARSE "d-s001.vmdk"`, grains)
	return fileSet{"d.vmdk": descriptorText("twoGbMaxExtentSparse", line), "d-s001.vmdk": extent}
}

func TestUploadNeedsItsWindowInTheBudget(t *testing.T) {
	disk, b := tinyDisk(), memory.NewBudget(testBudget)
	upload := func(p []byte) ImportRequest { return within(b, "d.img", fileSet{"d.img": p}) }
	large := piped(t, "zstd --long=26", disk)
	expectDisk(t, upload(large), disk)
	expectDisk(t, upload(piped(t, "xz --lzma2=dict=64MiB,mf=hc3", disk)), disk)
	for _, command := range []string{"zstd --long=27", "xz --lzma2=dict=65MiB,mf=hc3"} {
		expectRefusal(t, upload(piped(t, command, disk)), api.Refused, "more than the 64MiB of memory")
	}
	expectRefusal(t, upload(large[:len(large)-1]), api.Failed, "truncated")
	if !isFree(b) {
		t.Error("a reservation is left")
	}
}

func TestLargestWindowOfAnUpload(t *testing.T) {
	disk, b := tinyDisk(), memory.NewBudget(maxWindow)
	for _, command := range []string{"zstd --long=28", "xz --lzma2=dict=256MiB,mf=hc3"} {
		expectDisk(t, within(b, "d.img", fileSet{"d.img": piped(t, command, disk)}), disk)
	}
	laterFrame := slices.Concat(piped(t, "zstd", disk[:sector]), piped(t, "zstd --long=26", disk[sector:]))
	expectDisk(t, within(b, "d.img", fileSet{"d.img": laterFrame}), disk)
	expectRefusal(t, within(b, "d.img", fileSet{"d.img": piped(t, "zstd --long=29", disk)}), api.Invalid, "window")
}

func TestWindowMayTakeTheWholeBudget(t *testing.T) {
	disk, b := tinyDisk(), memory.NewBudget(48<<20)
	for _, packed := range [][]byte{
		slices.Concat(piped(t, "zstd", disk[:sector]), piped(t, "zstd --long=25", disk[sector:])),
		piped(t, "xz --lzma2=dict=48MiB,mf=hc3", disk),
	} {
		expectDisk(t, within(b, "d.img", fileSet{"d.img": packed}), disk)
	}
}

func TestWindowOfEveryZstdFrameIsFound(t *testing.T) {
	disk := sampleDisk(1) // has compressed blocks, and blocks of one repeated byte
	larger := piped(t, "zstd --long=24", disk)
	for name, first := range map[string][]byte{
		"checksum":    piped(t, "zstd", disk),
		"no checksum": piped(t, "zstd --no-check", disk),
		"raw block":   piped(t, "zstd --stream-size=1", []byte{1}),
		"empty":       piped(t, "zstd", nil),
		"skippable":   []byte("\x50\x2a\x4d\x18\x02\x00\x00\x00ab"),
	} {
		c := memoryContent(slices.Concat(first, larger, first))
		if got := largestZstdWindow(t.Context(), c); got != 16<<20 {
			t.Errorf("%s: a window of %d", name, got)
		}
	}
	oneSegment := memoryContent(piped(t, fmt.Sprint("zstd --stream-size=", len(disk)), disk))
	if largestZstdWindow(t.Context(), oneSegment) != uint64(len(disk)) {
		t.Error("the size of a single segment is not its window")
	}
}

// tightFolder has room for so many bytes. Like a staging area, it frees nothing.
type tightFolder struct {
	fileSet
	free int64
}

func (f *tightFolder) Store(ctx context.Context, name string, r io.Reader) (File, error) {
	file, err := f.fileSet.Store(ctx, name, r)
	f.free -= file.Size
	return file, err
}

// importAfterAWait imports while other work has the memory, which that releases once the upload waits.
func importAfterAWait(t *testing.T, n *memoryNode, r ImportRequest) error {
	t.Helper()
	const left = memory.Unreserved + 1
	r.Memory = memory.NewBudget(testBudget)
	noWait, cancel := context.WithCancel(t.Context())
	cancel()
	imported := make(chan error, 1)
	must(t, r.Memory.Run(t.Context(), func(other *memory.Reservation) error {
		must(t, other.Grow(testBudget-left))
		go func() { _, err := n.run(r); imported <- err }()
		eventually.True(t, "the upload is ahead of later work", func() bool {
			return r.Memory.Run(noWait, func(later *memory.Reservation) error { return later.Grow(left) }) != nil
		})
		return nil
	}))
	return <-imported
}

func TestUploadIsStoredOnce(t *testing.T) {
	const grains = smallWindow/spanBytes + 1
	first, second := sampleDisk(1), sampleDisk(2)
	both := slices.Concat(first, second)
	small, large := piped(t, "zstd", first), piped(t, "zstd --long=24", second)
	ova := fileSet{"vm.ovf": ovfText("vm-1.zst", "vm-2.zst"), "vm-1.zst": small, "vm-2.zst": large}.archive(t)
	split := fragmentedVMDK(int(grains)).archive(t)
	for name, upload := range map[string]struct {
		packed, disks   []byte
		unpacked, spare int
	}{
		"vm.ova":   {ova, both, len(both), 2 * len(both)}, // the room for several images is checked
		"d.tar.gz": {piped(t, "gzip", split), make([]byte, grains*sector), len(split), 0},
		"d.zst":    {slices.Concat(small, large), both, len(both), 0},
	} {
		n := newNode(t)
		folder := &tightFolder{fileSet{name: upload.packed}, int64(upload.unpacked + upload.spare)}
		err := importAfterAWait(t, n, ImportRequest{Path: name, Folder: folder,
			Free: func(context.Context) (int64, error) { return folder.free, nil }})
		if err != nil || folder.free != int64(upload.spare) {
			t.Errorf("%s: %d bytes are left, want %d: %v", name, folder.free, upload.spare, err)
		} else if !bytes.Equal(append(n.images[imageName], n.images["V/a-2.img"]...), upload.disks) {
			t.Errorf("%s: the images differ from the disks", name)
		}
	}
}

func TestUploadNeedsItsSpansInTheBudget(t *testing.T) {
	const size = memory.Unreserved
	r := within(memory.NewBudget(size), "d.vmdk", fragmentedVMDK(int(size/spanBytes)+1))
	expectRefusal(t, r, api.Refused, "more than the 16MiB of memory")
}

func TestLargeUploadIsBusyWithoutFreeMemory(t *testing.T) {
	find(t)
	for name, files := range map[string]fileSet{
		"d.zst":  {"d.zst": piped(t, "zstd --long=24", tinyDisk())},
		"d.xz":   {"d.xz": piped(t, "xz --lzma2=dict=16MiB,mf=hc3", tinyDisk())},
		"d.vmdk": fragmentedVMDK(int(smallWindow/spanBytes) + 1),
	} {
		synctest.Test(t, func(t *testing.T) {
			whileTaken(t, func(b *memory.Budget) {
				r := within(b, name, files)
				r.Transfer = func(context.Context, api.Transfer, func(context.Context, api.TransferPoint) error) (
					api.Image, error,
				) {
					return api.Image{}, errTrial
				}
				if _, err := Import(t.Context(), r); api.CodeOf(err) != api.Busy {
					t.Errorf("%s: %v", name, err)
				}
			})
		})
	}
}

func TestOrdinaryUploadNeedsNoFreeMemory(t *testing.T) {
	disk := tinyDisk()
	whileTaken(t, func(b *memory.Budget) {
		for _, command := range []string{"gzip", "xz", "zstd"} {
			expectDisk(t, within(b, "d.img", fileSet{"d.img": piped(t, command, disk)}), disk)
		}
	})
}

func TestWindowIsReleasedBeforeTheConversion(t *testing.T) {
	n, b := newNode(t), memory.NewBudget(testBudget)
	r := within(b, "d.img", fileSet{"d.img": piped(t, "zstd --long=26", tinyDisk())})
	r.Target.Image = imageName
	r.Transfer = func(
		ctx context.Context, r api.Transfer, use func(context.Context, api.TransferPoint) error,
	) (api.Image, error) {
		if !isFree(b) {
			return api.Image{}, errors.New("the window is still reserved")
		}
		return n.transfer(ctx, r, use)
	}
	_, err := Import(t.Context(), r)
	must(t, err)
}

func TestLimitOfQCOW2Clusters(t *testing.T) {
	find(t)
	p := encoded(t, sampleDisk(1), "d", "qcow2 -c -o cluster_size=2M")["d"]
	limittest.Max(t, 21, "clusters of 4194304 bytes", func(bits int) error {
		binary.BigEndian.PutUint32(p[20:], uint32(bits))
		_, err := inspect(memoryContent(p), "")
		return err
	})
}

func TestLastQCOW2ClusterMayDeclareALargeWindow(t *testing.T) {
	find(t)
	disk := bytes.Repeat([]byte("data"), grain/4)
	clear(disk[:sector])
	putPartition(disk, 0x83, 1, grain/sector-1)
	p := encoded(t, disk, "d", "qcow2 -c -o compression_type=zstd")["d"]
	at := bytes.LastIndex(p, []byte("\x28\xb5\x2f\xfd"))
	cluster := piped(t, "zstd --long=24", disk)
	p = append(p[:at], cluster...)
	be := binary.BigEndian
	l2 := be.Uint64(p[be.Uint64(p[40:]):]) & qcow2Offset
	be.PutUint64(p[l2:], qcow2Compressed|uint64(len(cluster)/sector)<<54|uint64(at)) // it ends after the file
	expectDisk(t, uploaded("d.qcow2", p), disk)
}
