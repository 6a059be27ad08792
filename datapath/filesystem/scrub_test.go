package filesystem

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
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
		"link count":       {[]string{"path /folder/small", "write -d core.nlinkv2 5"}, "link counts"},
	} {
		t.Run(name, func(t *testing.T) {
			v := newScrubbableVolume(t, scrubbedSize)
			v.damage(row.damage...)
			if found, err := Check(t.Context(), v.dev, func(string) {}); err != nil || !found.Damaged {
				t.Fatalf("the offline check: %+v, %v", found, err)
			}
			r, err := v.mount().scrub(t.Context(), noLockLimit, func(string) {})
			t.Logf("%+v", r)
			if err == nil && row.finding == "link counts" && !r.LinkCounts {
				t.Skip("this kernel cannot scrub link counts")
			}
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

// A scrub that is stopped, or whose file system shuts down, has no result.
func TestScrubFailsIfInterrupted(t *testing.T) {
	v := newScrubbableVolume(t, scrubbedSize)
	for _, step := range []string{"allocation groups", "files", "link counts"} {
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
