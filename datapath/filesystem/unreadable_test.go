package filesystem

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/layout"
)

// newFaultyVolume returns an unmounted volume with a folder that has a block of its own, and the file "kept".
func newFaultyVolume(t *testing.T, fs Type) (*agedVolume, *faultdisk.Disk) {
	disk := faultdisk.New(t)
	dev, err := device.Open(disk.Path)
	check(t, err)
	t.Cleanup(func() { check(t, dev.Close()) })
	check(t, Format(t.Context(), dev, FormatOptions{FS: fs}))
	v := &agedVolume{t: t, dev: dev}
	m := v.mount()
	check(t, m.MkdirAll("folder"))
	for i := range 30 {
		f, err := m.Open(fmt.Sprint("folder/read failed ", i), unix.O_CREAT|unix.O_RDWR, 0o600)
		check(t, err)
		check(t, f.Close())
	}
	check(t, m.MkdirAll("kept"))
	check(t, m.Unmount(t.Context(), false))
	return v, disk
}

func noProgress(string) {}

func TestFailedReadIsNoDamage(t *testing.T) {
	for _, fs := range []Type{XFS, Ext4} {
		t.Run(string(fs), func(t *testing.T) {
			t.Parallel()
			v, disk := newFaultyVolume(t, fs)
			repeated := 0
			for n := 1; ; n += 1 + n/2 {
				disk.Set(t, faultdisk.Faults{Fail: faultdisk.Read, FailAt: n})
				found, err := Check(t.Context(), v.dev, func(step string) { repeated += strings.Count(step, "repeating") })
				if err != nil || found.Damaged {
					t.Errorf("read %d has failed once: %+v, %v", n, found, err)
				}
				if !disk.Outcome(t).Failed {
					break
				}
			}
			if repeated == 0 {
				t.Error("no failure has reached the tool")
			}
			disk.CutPower(t)
			if found, err := Check(t.Context(), v.dev, noProgress); !errors.Is(err, unix.EIO) || found.Damaged {
				t.Errorf("a disk that has failed: %+v, %v", found, err)
			}
			disk.Set(t, faultdisk.Faults{})
		})
	}
}

// offsetOf returns where the xfs_db commands lead on the device.
func (v *agedVolume) offsetOf(commands ...string) (off int64) {
	_, err := fmt.Sscanf(v.damage(append(commands, "daddr")...), "current daddr is %d", &off)
	check(v.t, err)
	return off * 512
}

func ext4FolderBlock(v *agedVolume) (off int64) {
	out, err := exec.CommandContext(v.t.Context(), "debugfs", "-R", "bmap /folder 0", v.dev.Path).Output()
	check(v.t, err)
	_, err = fmt.Sscan(string(out), &off)
	check(v.t, err)
	m := v.mount()
	check(v.t, m.Unmount(v.t.Context(), false))
	return off * m.block
}

// The tools alone give up on most of these.
func TestBadSectorIsRepaired(t *testing.T) {
	xfs := func(commands ...string) func(*agedVolume) int64 {
		return func(v *agedVolume) int64 { return v.offsetOf(commands...) }
	}
	for name, row := range map[string]struct {
		fs    Type
		where func(*agedVolume) int64
	}{
		"folder":      {XFS, xfs("path /folder", "dblock 0")},
		"free space":  {XFS, xfs("agf 1", "addr bnoroot")},
		"ext4 folder": {Ext4, ext4FolderBlock},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v, disk := newFaultyVolume(t, row.fs)
			bad := row.where(v)
			disk.Set(t, faultdisk.Faults{Unreadable: bad})
			found, err := Check(t.Context(), v.dev, noProgress)
			if err != nil || !found.Damaged || !slices.Equal(found.Unreadable, []layout.Range{{Off: bad, Len: 512}}) ||
				!hasLine(found, "bad sectors") {
				t.Fatalf("the sector at %d is bad: %+v, %v", bad, found, err)
			}
			stopped, err := Repair(t.Context(), v.dev, false, noProgress)
			if !errors.Is(err, ErrBadSectors) || !slices.Equal(stopped.Unreadable, found.Unreadable) {
				t.Fatalf("a repair alone: %+v, %v", stopped, err)
			}
			check(t, ClearUnreadable(v.dev, found.Unreadable, false))
			if _, err := Repair(t.Context(), v.dev, false, noProgress); err != nil {
				t.Fatal(err)
			}
			f, err := v.mount().OpenEntry("kept")
			check(t, err)
			check(t, f.Close())
		})
	}
}

// xfs_repair would drop the folder whose block it cannot read.
func TestFailedReadDuringRepairLosesNothing(t *testing.T) {
	v, disk := newFaultyVolume(t, XFS)
	disk.Set(t, faultdisk.Faults{Unreadable: v.offsetOf("path /folder", "dblock 0"), ReadLatency: 5 * time.Millisecond})
	_, err := Repair(t.Context(), v.dev, false, func(step string) {
		if strings.Contains(step, "repeating the repair") {
			disk.Set(t, faultdisk.Faults{})
		}
	})
	check(t, err)
	if all, err := v.mount().Walk("folder"); err != nil || len(all) != 30 {
		t.Errorf("%d files are left: %v", len(all), err)
	}
}

func TestBadSectorOfTheLogNeedsForce(t *testing.T) {
	v, disk := newFaultyVolume(t, XFS)
	log, err := logRange(v.dev)
	check(t, err)
	disk.Set(t, faultdisk.Faults{Unreadable: log.Off})
	found, err := Check(t.Context(), v.dev, noProgress)
	check(t, err)
	if !found.BlocksReplay(unix.EIO) || found.BlocksReplay(unix.ENOSPC) {
		t.Errorf("a bad sector must explain EIO, but not ENOSPC: %+v", found)
	}
	if err := ClearUnreadable(v.dev, found.Unreadable, false); !errors.Is(err, ErrDirtyLog) {
		t.Fatal(err)
	}
	check(t, ClearUnreadable(v.dev, found.Unreadable, true))
	_, err = Repair(t.Context(), v.dev, true, noProgress)
	check(t, err)
}

func TestMissingPartOfTheDiskIsNotOverwritten(t *testing.T) {
	v, disk := newFaultyVolume(t, XFS)
	r := layout.Range{Off: v.offsetOf("agf 1"), Len: 512}
	for _, other := range []int64{r.Off - 256<<10, r.End() + 256<<10} {
		disk.Set(t, faultdisk.Faults{Fail: faultdisk.Read, FailAt: 1, Unreadable: other})
		if err := clearRange(v.dev, r); err == nil {
			t.Errorf("the sector was overwritten although byte %d is unreadable too", other)
		}
	}
	disk.Set(t, faultdisk.Faults{})
	if found, err := Check(t.Context(), v.dev, noProgress); err != nil || found.Damaged {
		t.Errorf("after the disk has returned: %+v, %v", found, err)
	}
}

func TestScrubRepeatsFailedRead(t *testing.T) {
	v, disk := newFaultyVolume(t, XFS)
	for n := 1; ; n += 1 + n/4 {
		m := v.mount()
		if !m.CanScrub() {
			t.Skip("this kernel lacks CONFIG_XFS_ONLINE_SCRUB")
		}
		disk.Set(t, faultdisk.Faults{Fail: faultdisk.Read, FailAt: n})
		if r, _ := m.scrub(t.Context(), noLockLimit, noProgress); r.Damaged {
			t.Errorf("read %d has failed once: %+v", n, r)
		}
		failed := disk.Set(t, faultdisk.Faults{}).Failed
		check(t, m.Unmount(t.Context(), true))
		if !failed {
			return
		}
	}
}
