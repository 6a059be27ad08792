package coordinator_test

import (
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
	sizes := map[string]int64{"a": comparedSize, "b": comparedSize - 12345, "c": comparedSize + 3*mib + 1, "empty": 0}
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
		for seed, name := range []string{"a", "b", "c", "empty"} {
			random := rand.New(rand.NewPCG(uint64(seed), 48))
			err = errors.Join(err, cloneAndChange(random, f, filepath.Join(dir, name), sizes[name], 40))
		}
		return err
	})
	must(t, err)
	v := mountAt(t, openDevice(t, l.Path), 1)
	sizes["aged"] = comparedSize
	names := []string{"a", "aged", "b", "c", "empty"}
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
		for _, base := range names {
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
			got, err := v.MapSnapshot(ctx, protocol.Snapshot{Name: "s", Path: name}, protocol.Snapshot{Name: "s", Path: base})
			check("MapSnapshot", got, err)
			if name == "aged" && base == "aged" && windows != 4 {
				t.Errorf("two files of %d extents were read in %d windows", agedExtents, windows)
			}
			want.AllowForResize(sizes[name], sizes[base])
			got, err = v.Compare(ctx, coordinator.FileRef{Path: name, ID: v.idOf(t, name)},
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
			if windows == 2 { // the base is read second
				im.write(t, pattern(4096, 1), off)
			}
		})
		if _, err := v.Compare(ctx, file, file); !errors.Is(err, unix.EIO) {
			t.Errorf("data in the %s hole: %v", name, err)
		}
	}
}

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
	m, err := v.Compare(ctx, large, large)
	t.Logf("%d windows, %d KiB", windows, peak>>10)
	if err != nil || len(m.Data) != 1 || len(m.Changes) != 0 || windows != 2<<doublings/4096 || peak > mib {
		t.Errorf("%+v, %v: %d windows, %d bytes held", m, err, windows, peak)
	}
}

// marksOf returns for each sector 0 if no range has it, 1 if one has, and 2 if that range is New.
func marksOf(t *testing.T, ranges []coordinator.Change, sectors int) []byte {
	marks, end := make([]byte, sectors), int64(0)
	for _, c := range ranges {
		if c.Off < end || c.Len <= 0 {
			t.Fatalf("out of order: %v", ranges)
		}
		end = c.End()
		for off := c.Off; off < end; off += layout.Sector {
			marks[off/layout.Sector] = 1
			if c.New {
				marks[off/layout.Sector] = 2
			}
		}
	}
	return marks
}

func TestCoarseMapIsASafeSuperset(t *testing.T) {
	const sectors = 2000
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var gaps []int64
		list := func(isNew func() bool) (all []coordinator.Change) {
			off := int64(0)
			for i := range 1 + random.IntN(60) {
				gap := random.Int64N(12) * layout.Sector
				r := layout.Range{Off: off + gap, Len: (1 + random.Int64N(9)) * layout.Sector}
				all, off = append(all, coordinator.Change{Range: r, New: isNew()}), r.End()
				if i > 0 {
					gaps = append(gaps, gap)
				}
			}
			return all
		}
		exact := coordinator.SnapshotMap{
			Data: list(func() bool { return true }), Changes: list(func() bool { return random.IntN(2) == 0 }),
		}
		coarse, limit := exact, 2+random.IntN(len(gaps)+1)
		coarse.Coarsen(limit)
		if n := len(coarse.Data) + len(coarse.Changes); n != limit {
			t.Fatalf("seed %d: %d ranges, want %d", seed, n, limit)
		}
		var added, least int64
		data, changes := marksOf(t, exact.Data, sectors), marksOf(t, exact.Changes, sectors)
		coarseData, coarseChanges := marksOf(t, coarse.Data, sectors), marksOf(t, coarse.Changes, sectors)
		for i := range sectors {
			lost := data[i] > coarseData[i] || changes[i] > 0 && coarseChanges[i] == 0
			if lost || coarseChanges[i] == 2 && changes[i] != 2 {
				t.Fatalf("seed %d: sector %d is lost, or wrongly new", seed, i)
			}
			added += int64(min(1, coarseData[i])-min(1, data[i])+min(1, coarseChanges[i])-min(1, changes[i])) * layout.Sector
		}
		slices.Sort(gaps)
		for _, gap := range gaps[:len(gaps)+2-limit] {
			least += gap
		}
		if added != least {
			t.Fatalf("seed %d: %d bytes were added, but %d are enough", seed, added, least)
		}
	}
}

func TestMapsShareTheBudgetOfTheNode(t *testing.T) {
	count := func(m *coordinator.SnapshotMap) int { return len(m.Data) + len(m.Changes) }
	most := 0
	look := func(m *coordinator.SnapshotMap) { most = max(most, count(m)) }
	large := coordinator.BuildMap(coordinator.MaxMapRanges/2+1000, look)
	if most != coordinator.MaxMapRanges {
		t.Errorf("a map alone grew to %d ranges", most)
	}
	var jobs [4]coordinator.MapLease
	total := 0
	for i := range jobs {
		defer jobs[i].Release()
		m := large
		jobs[i].Fit(&m)
		total += count(&m)
	}
	if total != coordinator.NodeMapRanges+coordinator.MinMapRanges || jobs[0].Grow(1) {
		t.Errorf("the jobs keep %d ranges", total)
	}
	most = 0
	if coordinator.BuildMap(5000, look); most != coordinator.MinMapRanges {
		t.Errorf("beside those jobs a map grew to %d ranges", most)
	}
	jobs[0].Release()
	if m := coordinator.BuildMap(5000, look); count(&m) != 10000 {
		t.Errorf("after a job has ended, a map has %d of its 10,000 ranges", count(&m))
	}
}
