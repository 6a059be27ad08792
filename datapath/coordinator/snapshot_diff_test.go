package coordinator_test

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// comparedSize is the size of an aged file that is followed by one long extent.
const comparedSize = agedEnd + 16*mib

// cloneAndChange makes the file to from the file from, with random writes, holes, preallocations and shifted clones.
func cloneAndChange(random *rand.Rand, from *os.File, to string, size int64, changes int) error {
	f, err := os.Create(to)
	if err != nil {
		return err
	}
	fd := int(f.Fd())
	err = unix.IoctlFileClone(fd, int(from.Fd()))
	for i := 0; i < changes && err == nil; i++ {
		off, n := random.Int64N(comparedSize/4096-8)*4096, (1+random.Int64N(4))*4096
		switch random.IntN(4) {
		case 0:
			_, err = f.WriteAt(pattern(int(n), byte(i)), off)
		case 1:
			err = unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
		case 2:
			err = unix.Fallocate(fd, unix.FALLOC_FL_ZERO_RANGE, off, n)
		case 3:
			source := layout.Range{Off: random.Int64N(comparedSize/4096-8) * 4096, Len: n}
			err = filesystem.CloneRange(fd, off, int(from.Fd()), source)
		}
	}
	return errors.Join(err, f.Truncate(size), f.Close())
}

// The files have more extents than one window, and their sizes differ.
func TestWindowsGiveWhatWholeLayoutsGive(t *testing.T) {
	sizes := map[string]int64{"a": comparedSize, "b": comparedSize - 12345, "c": comparedSize + 3*mib + 1, "empty": 0,
		"cut": agedEnd/2/agedStride*agedStride + 100}
	l, err := prepared(t, []string{"mkfs.xfs", "-q"}, func(dir string) error {
		f, err := os.Create(filepath.Join(dir, "aged"))
		if err != nil {
			return err
		}
		defer f.Close()
		for off := int64(0); off < agedEnd && err == nil; off += agedStride {
			_, err = f.WriteAt(pattern(4096, 1), off)
		}
		if err == nil {
			_, err = f.WriteAt(pattern(comparedSize-agedEnd, 2), agedEnd)
		}
		for seed, name := range []string{"a", "b", "c", "empty", "cut"} {
			random := rand.New(rand.NewPCG(uint64(seed), 48))
			err = errors.Join(err, cloneAndChange(random, f, filepath.Join(dir, name), sizes[name], 40))
		}
		grown := filepath.Join(dir, "grown") // ends in the same sector of data as "cut"
		return errors.Join(err, runAll([]string{"cp", "--reflink", filepath.Join(dir, "cut"), grown}),
			os.Truncate(grown, sizes["cut"]+1))
	})
	must(t, err)
	v := mountAt(t, openDevice(t, l.Path), 1)
	sizes["aged"] = comparedSize
	sizes["grown"] = sizes["cut"] + 1
	names := []string{"a", "aged", "b", "c", "cut", "empty", "grown"}
	v.takeSnapshot(t, "s", names...)
	layouts := map[string]*layout.Layout{}
	for _, name := range names {
		layouts[name], err = v.WholeLayout("s", name)
		must(t, err)
	}
	windows := 0
	v.at("extents visited", func() { windows++ })
	for _, name := range names {
		empty, err := layout.New(layouts[name].Size(), nil)
		must(t, err)
		bases := []string{"a", "aged", "b", "c", "empty"}
		if name == "cut" || name == "grown" {
			bases = []string{"cut", "grown"}
		}
		for _, base := range bases {
			want := coordinator.SnapshotMap{
				Data:    coordinator.ChangesBetween(empty, layouts[name]),
				Changes: coordinator.ChangesBetween(layouts[base], layouts[name]),
			}
			check := func(call string, got coordinator.SnapshotMap, err error) {
				if err != nil || !slices.Equal(got.Data, want.Data) || !slices.Equal(got.Changes, want.Changes) {
					t.Errorf("%s of %s since %s: %d and %d ranges, want %d and %d: %v", call, name, base,
						len(got.Data), len(got.Changes), len(want.Data), len(want.Changes), err)
				}
			}
			windows = 0
			got, err := v.Parts().Comparer.MapSnapshot(ctx, protocol.Snapshot{Name: "s", Path: name},
				protocol.Snapshot{Name: "s", Path: base})
			check("MapSnapshot", got, err)
			if name == "aged" && base == "aged" && windows != 2*(agedExtents/windowExtents+1) {
				t.Errorf("two files of %d extents were read in %d windows", agedExtents, windows)
			}
			if name == "a" || name == "grown" {
				v.checkMapAroundChanges(t, name, base, want, min(sizes[name], sizes[base]))
			}
			want.AllowForResize(sizes[name], sizes[base])
			check = func(call string, got coordinator.SnapshotMap, err error) {
				needed := partsWithin(want.Data, want.Changes)
				if err != nil || !slices.Equal(got.Changes, want.Changes) ||
					!slices.Equal(partsWithin(got.Data, got.Changes), needed) || len(got.Data) > len(needed)+1 {
					t.Errorf("%s of %s since %s: %d and %d ranges, want %d and %d: %v", call, name, base,
						len(got.Data), len(got.Changes), len(needed), len(want.Changes), err)
				}
			}
			got, err = v.Parts().Comparer.MapChanges(ctx, protocol.Snapshot{Name: "s", Path: name},
				protocol.Snapshot{Name: "s", Path: base})
			check("MapChanges", got, err)
			got, err = v.Parts().Comparer.Compare(ctx, coordinator.FileRef{Path: name, ID: v.idOf(t, name)},
				coordinator.FileRef{Path: base, ID: v.idOf(t, base)})
			check("Compare", got, err)
		}
	}
}

// Data appears in a hole after FIEMAP has listed it, as if FIEMAP had hidden that data.
func TestComparisonConfirmsHoles(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	for name, off := range map[string]int64{"first": 0, "middle": 8 * mib, "last": 16*mib - 4096} {
		im := v.image(t, name, 16*mib)
		im.write(t, pattern(4096, 1), 4*mib)
		im.write(t, pattern(4096, 1), 12*mib)
		file, windows := coordinator.FileRef{Path: name, ID: v.idOf(t, name)}, 0
		v.at("extents visited", func() {
			windows++
			switch windows { // the base is read second
			case 2:
				im.write(t, pattern(4096, 1), off)
			case 4: // a comparison is tried twice
				im.write(t, pattern(4096, 1), 6*mib)
			}
		})
		if _, err := v.Parts().Comparer.Compare(ctx, file, file); !errors.Is(err, unix.EIO) {
			t.Errorf("data in the %s hole: %v", name, err)
		}
	}
}

// windowExtents is how many extents a comparison reads at a time.
const windowExtents = 512

// manyExtentsVolume mounts a volume whose image "large" has 2^doublings extents, which all share one block.
func manyExtentsVolume(t *testing.T, doublings int) *volume {
	t.Helper()
	l, err := prepared(t, []string{"mkfs.xfs", "-q"}, func(dir string) error {
		f, err := os.Create(filepath.Join(dir, "large"))
		if err != nil {
			return err
		}
		_, err = f.WriteAt(pattern(4096, 1), 0)
		for i := 0; i < doublings && err == nil; i++ {
			err = filesystem.CloneRange(int(f.Fd()), 4096<<i, int(f.Fd()), layout.Range{Len: 4096 << i})
		}
		return errors.Join(err, f.Close())
	})
	must(t, err)
	return mountAt(t, openDevice(t, l.Path), 1)
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestComparisonHoldsOnlyItsWindows(t *testing.T) {
	const doublings = 16 // the layouts of both files would take 4 MiB
	v := manyExtentsVolume(t, doublings)
	large := coordinator.FileRef{Path: "large", ID: v.idOf(t, "large")}
	before, peak, windows := liveHeap(), int64(0), 0
	v.at("extents visited", func() {
		if windows++; windows%8 == 0 {
			peak = max(peak, liveHeap()-before)
		}
	})
	m, err := v.Parts().Comparer.Compare(ctx, large, large)
	t.Logf("%d windows, %d KiB", windows, peak>>10)
	if err != nil || len(m.Data) != 1 || len(m.Changes) != 0 || windows != 2<<doublings/windowExtents || peak > mib {
		t.Errorf("%+v, %v: %d windows, %d bytes held", m, err, windows, peak)
	}
}

// partsWithin returns the parts of data that lie in changes.
func partsWithin(data, changes []coordinator.Change) (parts []layout.Range) {
	for _, c := range changes {
		first, _ := slices.BinarySearchFunc(data, c.Off+1, func(d coordinator.Change, end int64) int {
			return cmp.Compare(d.End(), end)
		})
		for i := first; i < len(data) && data[i].Off < c.End(); i++ {
			parts = append(parts, data[i].Intersect(c.Range))
		}
	}
	return parts
}

// checkMapAroundChanges compares the result for the snapshot "s" with the whole map.
func (v *volume) checkMapAroundChanges(t *testing.T, name, base string, whole coordinator.SnapshotMap, shorter int64) {
	const unit = 64 << 10
	t.Helper()
	got, err := v.Parts().Comparer.MapAroundChanges(ctx, protocol.Snapshot{Name: "s", Path: name},
		protocol.Snapshot{Name: "s", Path: base},
		unit)
	units := []coordinator.Change{{Range: layout.Range{Off: max(0, shorter-1), Len: 1}.Align(unit)}}
	for _, c := range whole.Changes {
		units = append(units, coordinator.Change{Range: c.Align(unit)})
	}
	needed := partsWithin(whole.Data, units)
	if err != nil || !slices.Equal(got.Changes, whole.Changes) || !slices.Equal(partsWithin(got.Data, units), needed) ||
		len(got.Data) > len(needed)+unit/4096 {
		t.Errorf("%s since %s: %d ranges of data, want %d: %v", name, base, len(got.Data), len(needed), err)
	}
}
