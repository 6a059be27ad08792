package drbd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
)

// The targets of a front. An open front passes flushes on only if the disk needs them: see the package's comment.
const (
	flushingTarget  = "linear"
	flushlessTarget = "switch" // with one path it maps like linear, but without flushes and WRITE ZEROES
	closedTarget    = "error"
)

// targetParameters returns the parameters of one of those targets.
func (r Resource) targetParameters(target string) string {
	switch target {
	case flushingTarget:
		return fmt.Sprintf("%d:%d 0", major, r.Minor)
	case flushlessTarget:
		const regionSectors = 1 << 21
		return fmt.Sprintf("1 %d 0 %d:%d 0", regionSectors, major, r.Minor)
	}
	return ""
}

// CachesWrites reports whether the resource has a disk that needs flushes.
func (r Resource) CachesWrites() bool {
	disk, _, err := r.AttachedDisk()
	return err == nil && device.CachesWrites(disk)
}

// FrontWWID returns the identity of the front, which is the same on every node.
func (r Resource) FrontWWID() string { return device.MirrorFrontPrefix + r.VolumeID }

// frontError adds the action to an error, if there is one.
func (r Resource) frontError(action string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s the device %s: %w", action, r.FrontWWID(), err)
}

// isAbsent reports whether an error of device-mapper means that there is no such device.
func isAbsent(err error) bool { return errors.Is(err, unix.ENXIO) || errors.Is(err, fs.ErrNotExist) }

// CreateFront creates a closed front of size bytes and returns its path. An existing front is left as
// it is. A closed front reports sectors of 512 bytes, whatever the disk has.
func (r Resource) CreateFront(size int64) (path string, err error) {
	if size <= 0 || size%sectorSize != 0 {
		return "", r.frontError("create", fmt.Errorf("its size, %d, is not a positive number of sectors", size))
	}
	m, err := r.createFront(uint64(size / sectorSize))
	if err != nil {
		return "", r.frontError("create", err)
	}
	path = fmt.Sprintf("/dev/dm-%d", unix.Minor(m.device))
	var st unix.Stat_t
	err = unix.Stat(path, &st)
	if errors.Is(err, unix.ENOENT) { // /dev is not a devtmpfs
		err = unix.Mknod(path, unix.S_IFBLK|0o600, int(m.device))
	} else if err == nil && st.Rdev != m.device {
		err = errors.New("it is another device")
	}
	if err != nil {
		return "", r.frontError("create", fmt.Errorf("%s: %w", path, err))
	}
	return path, nil
}

func (r Resource) createFront(sectors uint64) (mapping, error) {
	uuid := r.FrontWWID()
	if len(uuid) >= unix.DM_NAME_LEN {
		return mapping{}, unix.ENAMETOOLONG
	}
	m, err := readMapping(uuid)
	if errors.Is(err, unix.ENXIO) {
		request := newMessage(uuid, 0)
		copy(request.Name[:], uuid)
		err = request.send(unix.DM_DEV_CREATE)
		m.device = request.Dev
	}
	if err != nil || m.target != "" {
		return m, err
	}
	return m, r.switchFront(sectors, closedTarget)
}

// switchFront replaces the front's table.
func (r Resource) switchFront(sectors uint64, target string) error {
	if err := loadTable(r.FrontWWID(), sectors, target, r.targetParameters(target)); err != nil {
		return err
	}
	return activateTable(r.FrontWWID())
}

// OpenFront passes the front's I/O on to DRBD, which must be primary.
func (r Resource) OpenFront() error {
	if _, busy := closings.Load(r); busy {
		return r.frontError("open", errors.New("it is being closed"))
	}
	m, err := readMapping(r.FrontWWID())
	if err != nil || m.is(flushingTarget) || m.is(flushlessTarget) {
		return r.frontError("open", err)
	}
	target := flushingTarget
	if disk, _, err := r.AttachedDisk(); err == nil && !device.CachesWrites(disk) {
		target = flushlessTarget
	}
	if err := r.switchFront(m.sectors, target); err != nil {
		return r.frontError("open", fmt.Errorf("/dev/drbd%d must be primary and large enough: %w", r.Minor, err))
	}
	return nil
}

// RefreshFront reloads a flushless front if its disk has begun to need flushes, or if DRBD accepts larger requests.
// DRBD allows only 4 KiB until it has met its peer, and that target splits requests by the limit at its loading. The
// call must not overlap one that opens or closes the front.
func (r Resource) RefreshFront() error {
	m, err := readMapping(r.FrontWWID())
	if _, busy := closings.Load(r); err != nil || busy || m.target != flushlessTarget {
		return r.frontError("read", err)
	}
	if r.CachesWrites() {
		m.target = flushingTarget
	} else if ioLimit(m.device) >= ioLimit(unix.Mkdev(major, uint32(r.Minor))) {
		return nil
	}
	return r.frontError("reload", r.switchFront(m.sectors, m.target))
}

// ioLimit returns the size of a device's largest request, in KiB.
func ioLimit(dev uint64) int64 {
	return number(readAttribute(sysFolder(dev) + "/queue/max_hw_sectors_kb"))
}

// RemoveFront deletes the front, if there is one. It waits until nobody has it open, or ctx ends.
func (r Resource) RemoveFront(ctx context.Context) error {
	for {
		err := newMessage(r.FrontWWID(), 0).send(unix.DM_DEV_REMOVE)
		if isAbsent(err) {
			return nil
		}
		if !errors.Is(err, unix.EBUSY) {
			return r.frontError("remove", err)
		}
		if ended := pause(ctx); ended != nil {
			return r.frontError("remove", fmt.Errorf("%w: %w", device.ErrInUse, ended))
		}
	}
}

// ResourceOfFront returns the resource beneath the block device fd, if that is an open front.
func ResourceOfFront(fd int) (r Resource, isFront bool) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return Resource{}, false
	}
	sys := sysFolder(st.Rdev)
	id, found := strings.CutPrefix(readAttribute(sys+"/dm/uuid"), device.MirrorFrontPrefix)
	if !found {
		return Resource{}, false
	}
	below, _ := os.ReadDir(sys + "/slaves")
	for _, b := range below {
		if minor, err := strconv.Atoi(strings.TrimPrefix(b.Name(), "drbd")); err == nil {
			return Resource{VolumeID: id, Minor: minor}, true
		}
	}
	return Resource{}, false
}
