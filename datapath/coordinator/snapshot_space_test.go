package coordinator_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// byName makes a group of each snapshot.
func (v *volume) byName(t *testing.T) map[string][]protocol.Snapshot {
	t.Helper()
	all, err := v.SnapshotEntries(ctx)
	must(t, err)
	groups := map[string][]protocol.Snapshot{}
	for _, s := range all {
		groups[s.Name] = append(groups[s.Name], s)
	}
	return groups
}

func (v *volume) listed(t *testing.T) map[string]protocol.Snapshot {
	t.Helper()
	all, err := v.Snapshots(ctx)
	must(t, err)
	byName := map[string]protocol.Snapshot{}
	for _, s := range all {
		byName[s.Path+"@"+s.Name] = s
	}
	return byName
}

// diskReads returns how many reads the volume's device has completed.
func (v *volume) diskReads(t *testing.T) int {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("/sys/class/block", filepath.Base(v.path), "stat"))
	must(t, err)
	n, err := strconv.Atoi(strings.Fields(string(text))[0])
	must(t, err)
	return n
}

func TestListsReadNoLargeExtentMap(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	must(t, v.Resize(ctx, v.meta(), "aged", agedEnd, false))
	v.takeSnapshot(t, "large", "aged")
	small := v.image(t, "small", mib)
	small.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "small", "small")
	must(t, v.Detach(ctx, small.call, small.id), v.Delete(ctx, v.meta(), "small"), v.AwaitDeletions(), v.Handover(ctx))
	v = mountAt(t, v.dev, 2)
	groups := v.byName(t)
	_, err := v.List(ctx)
	must(t, err)
	pages, reads := 0, v.diskReads(t)
	v.at("extents visited", func() { pages++ })
	wantPages := func(what string, want int) {
		t.Helper()
		if pages != want {
			t.Errorf("%s has read %d pages of extents, want %d", what, pages, want)
		}
		pages = 0
	}
	hasExclusive := func(name string, want bool) {
		t.Helper()
		if found, err := v.HasExclusive(ctx, name, ""); err != nil || found != want {
			t.Errorf("snapshot %s has exclusive blocks: %v, %v", name, found, err)
		}
	}

	all := v.listed(t)
	if s := all["aged@large"]; !s.Unmeasured || s.Exclusive != agedEnd {
		t.Errorf("large: %+v", s)
	}
	if s := all["small@small"]; s.Unmeasured || s.LastMeasured != 0 || s.Exclusive != mib {
		t.Errorf("small: %+v", s)
	}
	wantPages("the list", 1)
	if held, err := v.Parts().Meter.SnapshotSpace(ctx, groups); err != nil || !held.Measured.IsZero() {
		t.Errorf("%+v, %v", held, err)
	}
	wantPages("the space", 0)
	hasExclusive("small", true)
	hasExclusive("missing", false)
	wantPages("the check of the small snapshot", 1)
	if st, err := v.Stat(ctx, "aged"); err != nil || st.Extents != agedExtents {
		t.Errorf("%+v, %v", st, err)
	}
	const mapBlocks = agedExtents / 256 // at least
	listReads := v.diskReads(t) - reads
	hasExclusive("large", false)
	wantPages("the check of the large snapshot", 2)
	checkReads := v.diskReads(t) - reads - listReads
	t.Logf("%d disk reads for the lists, %d for the large snapshot", listReads, checkReads)
	if listReads >= mapBlocks || checkReads < mapBlocks {
		t.Error("the lists have read an extent map")
	}

	measured, err := v.Parts().Meter.MeasureSnapshots(ctx, groups)
	if err != nil || measured.Cached || measured.Total != mib || measured.Alone["small"] != mib {
		t.Fatalf("%+v, %v", measured, err)
	}
	must(t, v.Delete(ctx, v.meta(), "aged"), v.AwaitDeletions())
	pages = 0
	if s := v.listed(t)["aged@large"]; !s.Unmeasured || s.Exclusive != agedEnd || s.LastExclusive != 0 ||
		s.LastMeasured != measured.Measured.UnixNano() {
		t.Errorf("large, after the measurement: %+v", s)
	}
	held, err := v.Parts().Meter.SnapshotSpace(ctx, groups)
	if err != nil || !held.Cached || held.Total != mib || !held.Measured.Equal(measured.Measured) {
		t.Errorf("%+v, %v", held, err)
	}
	wantPages("the list and the space after the measurement", 1)
	hasExclusive("large", true) // although the dated figure is 0
	wantPages("the check up to the first exclusive extent", 1)
	exact, err := v.ExactSnapshots(ctx)
	if err != nil || exact[0].Unmeasured || exact[0].Exclusive != agedExtents*4096 || exact[1].Exclusive != mib {
		t.Errorf("exact: %+v, %v", exact, err)
	}
	must(t, v.DeleteSnapshot(ctx, v.meta(), "small", ""))
	if held, err := v.Parts().Meter.SnapshotSpace(ctx, v.byName(t)); err != nil || !held.Measured.IsZero() ||
		held.Total != 0 {
		t.Errorf("without a measured snapshot: %+v, %v", held, err)
	}
}

// XFS reports far more extents than the snapshot's map has, because the image shares every other block with it.
func TestListStopsInASnapshotThatSharingHasSplit(t *testing.T) {
	const blocks = 2*filesystem.FewExtents + 1000
	l, err := prepared(t, []string{"mkfs.xfs", "-q"}, func(dir string) error {
		whole, sieve := filepath.Join(dir, "whole"), filepath.Join(dir, "sieve")
		err := errors.Join(os.WriteFile(whole, pattern(blocks*4096, 1), 0o644), os.WriteFile(sieve, nil, 0o644))
		punches := []string{"xfs_io", "-c", "reflink " + whole}
		for block := 0; block < blocks; block += 3 {
			punches = append(punches, "-c", fmt.Sprintf("fpunch %d 4096", block*4096))
		}
		return errors.Join(err, runAll(append(punches, sieve)))
	})
	must(t, err)
	v := mountAt(t, openDevice(t, l.Path), 1)
	v.takeSnapshot(t, "s", "whole")
	must(t, v.Delete(ctx, v.meta(), "whole"), v.AwaitDeletions())
	pages := 0
	v.at("extents visited", func() { pages++ })
	if s := v.listed(t)["whole@s"]; !s.Unmeasured || pages == 0 || pages > filesystem.FewExtents/256+1 {
		t.Errorf("%+v after %d pages", s, pages)
	}
}

func TestMeasurementInWindowsIsExact(t *testing.T) {
	t.Parallel()
	const size, block = 4 * mib, 4096
	v := scratch(t, filesystem.XFS)
	v.unit.Store(block)
	random := rand.New(rand.NewPCG(48, 0))
	images := []*attachedImage{v.image(t, "a", size)}
	images[0].write(t, pattern(size/2, 1), size/4)
	must(t, v.Clone(ctx, v.meta(), "a", "b"))
	images = append(images, v.attach(t, "b"))
	for round := range 4 {
		v.takeSnapshot(t, fmt.Sprint("s", round), []string{"a", "b"}[:1+round%2]...)
		for range 30 {
			n := 1 + random.IntN(20)
			images[random.IntN(2)].write(t, pattern(n*block, 2), random.Int64N(size/block-20)*block)
		}
	}
	groups := v.byName(t)
	want, err := v.Parts().Meter.SnapshotSpace(ctx, groups) // in one window
	if err != nil || want.Total == 0 || want.Alone["s1"] == 0 {
		t.Fatalf("%+v, %v", want, err)
	}
	for _, window := range []int{1, 7, 40} {
		got, err := v.MeasureInWindows(groups, window)
		if err != nil || got.Total != want.Total || !maps.Equal(got.Alone, want.Alone) {
			t.Errorf("in windows of %d: %+v, %v; want %+v", window, got, err, want)
		}
	}
}

func TestMeasurementHoldsOnlyItsWindow(t *testing.T) {
	const doublings, window = 16, 4096 // all extents would take 2.5 MiB
	v := manyExtentsVolume(t, doublings)
	before, peak, pages := liveHeap(), int64(0), 0
	v.at("extents visited", func() {
		if pages++; pages%4 == 0 {
			peak = max(peak, liveHeap()-before)
		}
	})
	_, err := v.MeasureInWindows(nil, window)
	t.Logf("%d pages, %d KiB", pages, peak>>10)
	if err != nil || pages != 1<<doublings/window || peak > mib {
		t.Errorf("%v: %d pages, %d bytes held", err, pages, peak)
	}
}

func TestHandoverEndsAMeasurement(t *testing.T) {
	v := manyExtentsVolume(t, 13)
	handOver, unmounted := v.handOverOnce(t)
	v.at("extents visited", handOver)
	if _, err := v.Parts().Meter.MeasureSnapshots(ctx, nil); !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Errorf("the handover has waited for the measurement: %v", err)
	}
	unmounted()
}

func TestMeasurementFollowsItsFiles(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	v.takeSnapshot(t, "s", "aged")
	for _, c := range []struct {
		name   string
		change func() error
	}{
		{"revert", func() error { return v.Revert(ctx, v.meta(), "s", "aged") }},
		{"rename", func() error { return v.Rename(ctx, v.meta(), "aged", "renamed") }},
	} {
		var pages atomic.Int32
		v.at("extents visited", func() {
			if pages.Add(1) == 3 {
				must(t, c.change())
			}
		})
		held, err := v.MeasureInWindows(v.byName(t), 1024)
		if err != nil || held.Total != 0 || pages.Load() < 2*agedExtents/512 {
			t.Errorf("%s: %d bytes held after %d pages, %v", c.name, held.Total, pages.Load(), err)
		}
	}
}
