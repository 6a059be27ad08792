package drbd

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/front"
)

func (r Resource) volumeFront() front.Front { return front.Front{VolumeID: r.VolumeID} }

// backend describes DRBD's device. A front passes flushes on only if the disk needs them: see the package's comment.
func (r Resource) backend(flushless bool) front.Backend {
	return front.Backend{
		Number:      unix.Mkdev(major, uint32(r.Minor)),
		Flushless:   flushless,
		Requirement: fmt.Sprintf("/dev/drbd%d must be primary and large enough", r.Minor),
	}
}

// CachesWrites reports whether the resource has a disk that needs flushes.
func (r Resource) CachesWrites() bool {
	disk, _, err := r.AttachedDisk()
	return err == nil && device.CachesWrites(disk)
}

// FrontWWID is [front.Front.WWID].
func (r Resource) FrontWWID() string { return r.volumeFront().WWID() }

// FrontPath is [front.Front.Path].
func (r Resource) FrontPath() string { return r.volumeFront().Path() }

// CreateFront is [front.Front.Create].
func (r Resource) CreateFront(size int64) (path string, err error) {
	return r.volumeFront().Create(size)
}

// GrowFront is [front.Front.Grow].
func (r Resource) GrowFront(size int64) error { return r.volumeFront().Grow(size) }

// RemoveFront is [front.Front.Remove].
func (r Resource) RemoveFront(ctx context.Context) error { return r.volumeFront().Remove(ctx) }

// OpenFront passes the front's I/O on to DRBD, which must be primary.
func (r Resource) OpenFront() error {
	disk, _, err := r.AttachedDisk()
	return r.volumeFront().Open(r.backend(err == nil && !device.CachesWrites(disk)))
}

// RefreshFront reloads a flushless front if its disk has begun to need flushes, or if DRBD accepts larger requests.
// DRBD allows only 4 KiB until it has met its peer, and that target splits requests by the limit at its loading. The
// call must not overlap one that opens or closes the front.
func (r Resource) RefreshFront() error {
	s, err := r.volumeFront().State()
	if err != nil || s.Closing || !s.Flushless {
		return err
	}
	b := r.backend(!r.CachesWrites())
	if b.Flushless && ioLimit(s.Number) >= ioLimit(b.Number) {
		return nil
	}
	return r.volumeFront().Reload(b)
}

// ioLimit returns the size of a device's largest request, in KiB.
func ioLimit(dev uint64) int64 {
	return number(readAttribute(sysFolder(dev) + "/queue/max_hw_sectors_kb"))
}

// ResourceOfFront returns the resource beneath the block device fd, if that is an open front.
func ResourceOfFront(fd int) (r Resource, isFront bool) {
	f, backends, _ := front.Of(fd)
	for _, name := range backends {
		if minor, err := strconv.Atoi(strings.TrimPrefix(name, "drbd")); err == nil {
			return Resource{VolumeID: f.VolumeID, Minor: minor}, true
		}
	}
	return Resource{}, false
}
