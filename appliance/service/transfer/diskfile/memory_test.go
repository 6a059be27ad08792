package diskfile

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"lunar/appliance/api"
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
