package filesystem

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
)

// newScrubbableVolume skips the test unless the kernel has online scrub. The suite `repair` provides such a kernel.
func newScrubbableVolume(t *testing.T, size int64) *agedVolume {
	t.Helper()
	v := newScratchAgedVolume(t, size)
	m := v.mount()
	if !m.CanScrub() {
		if _, err := m.Scrub(t.Context(), func(string) {}); !errors.Is(err, ErrUnsupported) {
			t.Fatalf("without online scrub: %v", err)
		}
		t.Skip("this kernel lacks CONFIG_XFS_ONLINE_SCRUB")
	}
	check(t, m.Unmount(t.Context(), false))
	return v
}

const (
	scrubbedSize = 24 << 20 // has enough extents for a map of three levels
	noLockLimit  = time.Hour
)

func hasLine(f Findings, words string) bool {
	return strings.Contains(strings.Join(f.Lines, "\n"), words)
}

func TestScrubOfSoundVolume(t *testing.T) {
	m := newScrubbableVolume(t, scrubbedSize).mount()
	r, err := m.scrub(t.Context(), noLockLimit, func(string) {})
	check(t, m.PlanScrub(t.Context()))
	if err != nil || r.Damaged || len(r.Unchecked.Lines) > 0 || r.LongestCall == 0 {
		t.Errorf("%+v, %v", r, err)
	}
	t.Logf("%+v", r)
}

// Each damage is made while the volume is unmounted, and xfs_repair -n confirms it.
func TestScrubFindsDamage(t *testing.T) {
	for name, row := range map[string]struct {
		damage  []string
		finding string
	}{
		"free inode count": {[]string{"agi 3", "write -d freecount 3"}, "allocation group 3: inode header"},
		"inode checksum":   {[]string{"path /folder/small", "write -c core.size 1"}, "inode record: damaged"},
		"block of a map":   {[]string{"path /aged", "addr u3.bmbt.ptrs[1]", "addr ptrs[9]", "write -c owner 1"}, "extent map: damaged"},
	} {
		t.Run(name, func(t *testing.T) {
			v := newScrubbableVolume(t, scrubbedSize)
			v.damage(row.damage...)
			if found, err := Check(t.Context(), v.dev, func(string) {}); err != nil || !found.Damaged {
				t.Fatalf("the offline check: %+v, %v", found, err)
			}
			r, err := v.mount().scrub(t.Context(), noLockLimit, func(string) {})
			t.Logf("%+v", r)
			if err != nil || !r.Damaged || !hasLine(r.Findings, row.finding) {
				t.Errorf("want %q: %v", row.finding, err)
			}
		})
	}
}

// The manual says that only the offline check finds a block with two owners.
func TestScrubMissesSecondOwner(t *testing.T) {
	v := newScrubbableVolume(t, scrubbedSize)
	_, block, _ := strings.Cut(v.damage("path /pool", "print u3.bmx[0].startblock"), "= ")
	v.damage("path /folder/small", "write -d u3.bmx[0].startblock "+strings.TrimSpace(block))
	if found, err := Check(t.Context(), v.dev, func(string) {}); err != nil || !found.Damaged {
		t.Fatalf("the offline check: %+v, %v", found, err)
	}
	if r, err := v.mount().scrub(t.Context(), noLockLimit, func(string) {}); err != nil || r.Damaged {
		t.Errorf("%+v, %v", r, err)
	}
}

// A file that would be locked for too long is reported as unchecked, and its map is not read.
func TestScrubLeavesOutLargeFile(t *testing.T) {
	v := newScrubbableVolume(t, agedSize)
	m := v.mount()
	before := v.reads()
	r, err := m.scrub(t.Context(), times(v.extents, scrubTimePerExtent)-time.Nanosecond, func(string) {})
	if err != nil || r.Damaged || !hasLine(r.Unchecked, "extents, would be locked") {
		t.Errorf("%+v, %v", r, err)
	}
	if reads := v.reads() - before; reads >= v.extents/225 {
		t.Errorf("%d reads", reads)
	}
}

// The plan finds a file that would be locked for too long, without reading its map. Only for a large file is the
// latency sampled again.
func TestScrubPlan(t *testing.T) {
	v := newScratchAgedVolume(t, agedSize)
	m := v.mount()
	check(t, m.planScrub(t.Context(), noLockLimit))
	before := v.reads()
	err := m.planScrub(t.Context(), times(v.extents, scrubTimePerExtent)-time.Nanosecond)
	if err == nil || !strings.Contains(err.Error(), fmt.Sprintf("a file with %d extents would be locked", v.extents)) {
		t.Errorf("the plan: %v", err)
	}
	if reads := v.reads() - before; reads >= v.extents/225 {
		t.Errorf("%d reads", reads)
	}
	s, err := m.newScrubber(noLockLimit) // its latency is 0
	check(t, err)
	for extents, wantSample := range map[int64]bool{v.extents: true, v.extents / 10: false} {
		lockTime, err := s.fileLockTime(t.Context(), extents)
		if sampled := lockTime > times(extents, scrubTimePerExtent); err != nil || sampled != wantSample {
			t.Errorf("%d extents: %v, %v", extents, lockTime, err)
		}
	}
}

func TestScrubRefusesReverseMappings(t *testing.T) {
	path := loopdev.Scratch(t, 400<<20, loopdev.Options{}).Path
	check(t, exec.CommandContext(t.Context(), "mkfs.xfs", "-q", "-m", "reflink=1,rmapbt=1", path).Run())
	dev, err := device.Open(path)
	check(t, err)
	t.Cleanup(func() { check(t, dev.Close()) })
	m := (&agedVolume{t: t, dev: dev}).mount()
	if err := m.planScrub(t.Context(), noLockLimit); !errors.Is(err, ErrUnsupported) {
		t.Errorf("the plan: %v", err)
	}
	if _, err := m.Scrub(t.Context(), func(string) {}); !errors.Is(err, ErrUnsupported) {
		t.Errorf("the scrub: %v", err)
	}
}

func TestScrubKeepsFindingsAfterShutdown(t *testing.T) {
	v := newScrubbableVolume(t, scrubbedSize)
	v.damage("agi 3", "write -d freecount 3")
	m := v.mount()
	r, err := m.scrub(t.Context(), noLockLimit, func(step string) {
		if step == "files" {
			check(t, m.Shutdown())
		}
	})
	if err == nil || !r.Damaged || !hasLine(r.Findings, "allocation group 3: inode header") {
		t.Errorf("%+v, %v", r, err)
	}
	check(t, m.Unmount(t.Context(), true))
}

// A scrub that is stopped, or whose file system shuts down, fails, and does not report that as damage.
func TestScrubFailsIfInterrupted(t *testing.T) {
	v := newScrubbableVolume(t, scrubbedSize)
	for _, step := range []string{"allocation groups", "files"} {
		m := v.mount()
		ctx, cancel := context.WithCancel(t.Context())
		_, err := m.Scrub(ctx, func(now string) {
			if now == step {
				cancel()
			}
		})
		cancel()
		if !errors.Is(err, context.Canceled) {
			t.Errorf("stopped at %s: %v", step, err)
		}
		r, err := m.scrub(t.Context(), noLockLimit, func(now string) {
			if now == step {
				check(t, m.Shutdown())
			}
		})
		if err == nil || r.Damaged {
			t.Errorf("shut down at %s: %+v, %v", step, r, err)
		}
		check(t, m.Unmount(t.Context(), true))
	}
}

// Only a call without an error or a flag that concerns correctness counts as passed.
func TestScrubOutcomes(t *testing.T) {
	const suboptimal, unusual = 1 << 2, 1 << 6
	for _, row := range []struct {
		flags              uint32
		err                error
		damaged, unchecked bool
	}{
		{flags: suboptimal | unusual},
		{flags: scrubCorrupt | scrubIncomplete, damaged: true},
		{flags: scrubInconsistent, damaged: true},
		{flags: scrubCrossCheckFailed, unchecked: true},
		{flags: scrubIncomplete, unchecked: true},
		{err: unix.ENOMEM, unchecked: true},
	} {
		var s scrubber
		s.record("subject", row.flags, row.err)
		if s.result.Damaged != row.damaged || len(s.result.Unchecked.Lines) > 0 != row.unchecked {
			t.Errorf("%+v: %+v", row, s.result)
		}
	}
}
