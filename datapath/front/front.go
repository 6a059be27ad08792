// Package front manages the device through which a mirrored volume is used.
//
// A front is a device-mapper device with the same identity on every node. An open front leads to a block device, its
// backend. A closed front fails all I/O, and does not hold the backend. Programs keep the front open through both
// states, so the backend can come and go beneath them.
//
// Only one process at a time may change a front, except that any process may close it.
package front

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/mapper"
	"lunar/internal/clock"
)

const (
	openTarget   = "linear"
	closedTarget = "error"
)

const (
	sectorSize = 512
	// pollInterval is the pause between two attempts to remove a front that is in use.
	pollInterval = 10 * time.Millisecond
)

var errClosing = errors.New("it is being closed")

// Front is the front of a volume, which need not exist.
type Front struct{ VolumeID string }

// Backend is the device that an open front leads to.
type Backend struct {
	Number uint64 // major and minor
}

func (b Backend) table(sectors uint64) mapper.Table {
	parameters := fmt.Sprintf("%d:%d 0", unix.Major(b.Number), unix.Minor(b.Number))
	return mapper.Table{Sectors: sectors, Target: openTarget, Parameters: parameters}
}

// WWID returns the identity of the front, which is the same on every node.
func (f Front) WWID() string { return device.MirrorFrontPrefix + f.VolumeID }

func (f Front) device() mapper.Device { return mapper.Device(f.WWID()) }

// failed adds the action to an error, if there is one.
func (f Front) failed(action string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s the device %s: %w", action, f.WWID(), err)
}

// Create creates a closed front of size bytes and returns its path. An existing front is left as
// it is. A closed front reports sectors of 512 bytes, whatever the disk has.
func (f Front) Create(size int64) (path string, err error) {
	if size <= 0 || size%sectorSize != 0 {
		return "", f.failed("create", fmt.Errorf("its size, %d, is not a positive number of sectors", size))
	}
	s, err := f.device().Create()
	if err == nil && s.Target == "" {
		err = f.device().Switch(mapper.Table{Sectors: uint64(size / sectorSize), Target: closedTarget})
	}
	if err != nil {
		return "", f.failed("create", err)
	}
	path = s.Path()
	var st unix.Stat_t
	err = unix.Stat(path, &st)
	if errors.Is(err, unix.ENOENT) { // /dev is not a devtmpfs
		err = unix.Mknod(path, unix.S_IFBLK|0o600, int(s.Number))
	} else if err == nil && st.Rdev != s.Number {
		err = errors.New("it is another device")
	}
	if err != nil {
		return "", f.failed("create", fmt.Errorf("%s: %w", path, err))
	}
	return path, nil
}

// Path returns the path of the front, or "" if there is none.
func (f Front) Path() string {
	s, err := f.device().Status()
	if err != nil {
		return ""
	}
	return s.Path()
}

// Open passes the front's I/O on to b. A front that is already open is left as it is.
func (f Front) Open(b Backend) error {
	if f.closing() {
		return f.failed("open", errClosing)
	}
	s, err := f.device().Status()
	if err != nil || s.Is(openTarget) {
		return f.failed("open", err)
	}
	return f.failed("open", f.device().Switch(b.table(s.Sectors)))
}

// Grow extends the front to size bytes, whether it is open or closed. It never shrinks the front, and waits for the
// I/O in flight. The call must not overlap one that opens or closes the front.
func (f Front) Grow(size int64) error {
	sectors := uint64(size / sectorSize)
	s, err := f.device().Status()
	if err != nil || s.Sectors >= sectors {
		return f.failed("grow", err)
	}
	if f.closing() {
		return f.failed("grow", errClosing)
	}
	s.Sectors = sectors
	return f.failed("grow", f.device().Switch(s.Table))
}

// Remove deletes the front, if there is one. It waits until nobody has it open, or ctx ends.
func (f Front) Remove(ctx context.Context) error {
	for {
		err := f.device().Remove()
		if mapper.IsAbsent(err) {
			return nil
		}
		if !errors.Is(err, unix.EBUSY) {
			return f.failed("remove", err)
		}
		if err := clock.Sleep(ctx, pollInterval); err != nil {
			return f.failed("remove", fmt.Errorf("%w: %w", device.ErrInUse, err))
		}
	}
}

// List returns the fronts in this kernel. It reads only sysfs, and needs no module.
func List() ([]Front, error) {
	devices, err := os.ReadDir("/sys/block")
	if err != nil {
		return nil, fmt.Errorf("list the fronts: %w", err)
	}
	var fronts []Front
	for _, d := range devices {
		uuid, _ := os.ReadFile("/sys/block/" + d.Name() + "/dm/uuid") // other kinds of devices have none
		if id, found := strings.CutPrefix(strings.TrimSpace(string(uuid)), device.MirrorFrontPrefix); found {
			fronts = append(fronts, Front{id})
		}
	}
	return fronts, nil
}
