package filesystem

import (
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
)

func TestWithReserveReportsACompletedChange(t *testing.T) {
	dev, err := device.Open(loopdev.Scratch(t, 400<<20, loopdev.Options{}).Path)
	check(t, err)
	defer func() { check(t, dev.Close()) }()
	check(t, Format(t.Context(), dev, FormatOptions{FS: XFS}))
	m, err := Open(dev, false)
	check(t, err)
	defer func() { check(t, m.Unmount(t.Context(), false)) }()
	poolSize := func() uint64 {
		var pool reservePool
		check(t, m.reserveControl(iocGetReserve, &pool))
		return pool.size
	}
	whole := poolSize()
	withReleasedBlocks := func(change func()) error {
		return m.WithReserve(func() error {
			if poolSize() == whole {
				return unix.ENOSPC
			}
			change()
			return nil
		})
	}

	check(t, withReleasedBlocks(func() {}))
	if size := poolSize(); size != whole {
		t.Fatalf("the pool has %d of %d blocks afterwards", size, whole)
	}

	err = withReleasedBlocks(func() { // a read-only mount refuses to restore the pool
		readOnly := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}
		check(t, unix.MountSetattr(int(m.tree.Fd()), "", unix.AT_EMPTY_PATH, &readOnly))
	})
	if poolSize() == whole {
		t.Fatal("restoring the pool did not fail")
	}
	if err != nil {
		t.Errorf("a completed change is reported as failed: %v", err)
	}
}
