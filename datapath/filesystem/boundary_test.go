package filesystem

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
	"lunar/internal/limittest"
)

func TestLimitOfListedFiles(t *testing.T) {
	limittest.Long(t)
	m, _ := newImageFile(t, XFS)
	create := func(i int) {
		f, err := m.Open(fmt.Sprint(i), unix.O_CREAT|unix.O_WRONLY, 0o600)
		check(t, err)
		check(t, f.Close())
	}
	for i := range maxImages - 1 {
		create(i)
	}
	check(t, m.MkdirAll("a folder that is listed last does not count"))
	if all, err := m.Walk("."); err != nil || len(all) != maxImages {
		t.Errorf("%d files: %v", len(all), err)
	}
	create(maxImages)
	_, err := m.Walk(".")
	limittest.Refused(t, err, "more than 100000 files")
}

// On the fake clock, the limit passes long before XFS writes the inode back.
func TestLimitOfTheWaitForWriteback(t *testing.T) {
	limittest.Long(t)
	m := newScratchAgedVolume(t, scrubbedSize).mount()
	f, err := m.Open("aged", unix.O_RDONLY, 0)
	check(t, err)
	defer f.Close()
	x, err := m.OpenExtentMap(f)
	check(t, err)
	defer x.Close()
	check(t, errors.Join(f.Chmod(0o400), x.Sync()))
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		if err := x.AwaitWriteback(t.Context()); err != nil || time.Since(began) != writebackLimit {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

// An estimate includes the measured latency of the disk, so no file meets the limit exactly.
func TestLimitOfAScrubsLock(t *testing.T) {
	limittest.Long(t)
	v := newAgedVolume(t, loopdev.Scratch(t, 16<<30, loopdev.Options{}).Path, scrubbedSize)
	extents := int64(ScrubLockLimit/scrubTimePerExtent) + 1
	v.damage("path /aged", fmt.Sprint("write -d core.nblocks ", extents), fmt.Sprint("write -d core.nextents ", extents))
	m := v.mount()
	limittest.Refused(t, m.planScrub(t.Context(), ScrubLockLimit), "1600001 extents would be locked")
	s, err := m.newScrubber(ScrubLockLimit)
	check(t, err)
	if !s.fits("a file", ScrubLockLimit) || s.fits("a file", ScrubLockLimit+1) {
		t.Errorf("left out: %q", s.result.Unchecked.Lines)
	}
}
