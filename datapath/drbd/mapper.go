package drbd

import (
	"bytes"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

const mapperControl = "/dev/mapper/control"

// quietCookie goes to udev with each event of a front. Its flags, from libdevmapper.h, say that the
// event is genuine and that no rule may scan the device. Nobody waits for udev.
const quietCookie = (0x40 | 0x02 | 0x04 | 0x08) << 16

// mapperMessage is a request to device-mapper and its reply, for a table of one target.
type mapperMessage struct {
	unix.DmIoctl
	target     unix.DmTargetSpec
	parameters [256]byte
}

// newMessage returns a request for the device with the given UUID.
func newMessage(uuid string, flags uint32) *mapperMessage {
	m := &mapperMessage{}
	m.Version = [3]uint32{unix.DM_VERSION_MAJOR, 0, 0}
	m.Data_size = uint32(unsafe.Sizeof(*m))
	m.Data_start = unix.SizeofDmIoctl
	m.Flags = flags
	m.Event_nr = quietCookie
	copy(m.Uuid[:], uuid)
	return m
}

// send replaces the request with the reply. It fails with ENXIO if the device does not exist.
func (m *mapperMessage) send(request uintptr) error {
	fd, err := unix.Open(mapperControl, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", mapperControl, err)
	}
	defer func() { _ = unix.Close(fd) }()
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(m))); errno != 0 {
		return errno
	}
	return nil
}

// mapping is the state of a device-mapper device.
type mapping struct {
	device  uint64
	target  string // the type of the live table's target; "" without a table
	sectors uint64
	// loaded means that a second table waits to become live. It already holds its devices open.
	loaded    bool
	suspended bool
}

// is reports whether the device has target, and no change of it is half done.
func (m mapping) is(target string) bool { return m.target == target && !m.loaded && !m.suspended }

func readMapping(uuid string) (mapping, error) { return readTable(uuid, 0) }

// loadedTarget returns the target of the table that waits to become live, or "".
func loadedTarget(uuid string) (string, error) {
	m, err := readTable(uuid, unix.DM_QUERY_INACTIVE_TABLE_FLAG)
	return m.target, err
}

func readTable(uuid string, flags uint32) (mapping, error) {
	m := newMessage(uuid, unix.DM_STATUS_TABLE_FLAG|flags)
	if err := m.send(unix.DM_TABLE_STATUS); err != nil {
		return mapping{}, err
	}
	found := mapping{
		device:    m.Dev,
		loaded:    m.Flags&unix.DM_INACTIVE_PRESENT_FLAG != 0,
		suspended: m.Flags&unix.DM_SUSPEND_FLAG != 0,
	}
	if m.Target_count > 0 {
		name, _, _ := bytes.Cut(m.target.Target_type[:], []byte{0})
		found.target = string(name)
		found.sectors = m.target.Length
	}
	return found, nil
}

// checkTarget returns an error unless the kernel has a type of target. The kernel loads its module if necessary.
func checkTarget(target string) error {
	m := newMessage("", 0)
	copy(m.Name[:], target)
	return m.send(unix.DM_GET_TARGET_VERSION)
}

// loadTable prepares a table, which activateTable makes live.
func loadTable(uuid string, sectors uint64, target, parameters string) error {
	m := newMessage(uuid, 0)
	m.Target_count = 1
	m.target.Length = sectors
	copy(m.target.Target_type[:], target)
	copy(m.parameters[:], parameters)
	return m.send(unix.DM_TABLE_LOAD)
}

// activateTable holds new I/O back, waits for the I/O in flight, and switches to the loaded table. It
// does not freeze a file system on the device.
func activateTable(uuid string) error {
	return newMessage(uuid, unix.DM_SKIP_LOCKFS_FLAG).send(unix.DM_DEV_SUSPEND)
}
