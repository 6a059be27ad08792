// Package mapper drives device-mapper by ioctls, for devices whose table has one target. It starts no program, and
// does not wait for udev.
package mapper

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Control is the file that the module dm_mod provides.
const Control = "/dev/mapper/control"

// quietCookie goes to udev with each event of a device. Its flags, from libdevmapper.h, say that the
// event is genuine and that no rule may scan the device. Nobody waits for udev.
const quietCookie = (0x40 | 0x02 | 0x04 | 0x08) << 16

// message is a request to device-mapper and its reply, for a table of one target.
type message struct {
	unix.DmIoctl
	target     unix.DmTargetSpec
	parameters [256]byte
}

// newMessage returns a request for a device.
func newMessage(d Device, flags uint32) *message {
	m := &message{}
	m.Version = [3]uint32{unix.DM_VERSION_MAJOR, 0, 0}
	m.Data_size = uint32(unsafe.Sizeof(*m))
	m.Data_start = unix.SizeofDmIoctl
	m.Flags = flags
	m.Event_nr = quietCookie
	copy(m.Uuid[:], d)
	return m
}

// send replaces the request with the reply. It fails with ENXIO if the device does not exist.
func (m *message) send(request uintptr) error {
	fd, err := unix.Open(Control, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", Control, err)
	}
	defer func() { _ = unix.Close(fd) }()
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(m))); errno != 0 {
		return errno
	}
	return nil
}

// IsAbsent reports whether an error of this package means that there is no such device.
func IsAbsent(err error) bool { return errors.Is(err, unix.ENXIO) || errors.Is(err, fs.ErrNotExist) }

// Device is the UUID of a device, and also its name.
type Device string

// Table maps all sectors of a device to one target.
type Table struct {
	Sectors    uint64
	Target     string // its type
	Parameters string
}

// Status is the state of a device.
type Status struct {
	Table         // the live one; zero if there is none
	Number uint64 // major and minor
	// Loaded means that a second table waits to become live. It already holds its devices open.
	Loaded    bool
	Suspended bool
}

// Is reports whether the device has target, and no change of it is half done.
func (s Status) Is(target string) bool { return s.Target == target && !s.Loaded && !s.Suspended }

// Path returns the path that devtmpfs gives the device.
func (s Status) Path() string { return fmt.Sprintf("/dev/dm-%d", unix.Minor(s.Number)) }

// Create adds the device without a table, unless it exists.
func (d Device) Create() (Status, error) {
	if len(d) >= unix.DM_NAME_LEN {
		return Status{}, unix.ENAMETOOLONG
	}
	s, err := d.Status()
	if !errors.Is(err, unix.ENXIO) {
		return s, err
	}
	m := newMessage(d, 0)
	copy(m.Name[:], d)
	err = m.send(unix.DM_DEV_CREATE)
	return Status{Number: m.Dev}, err
}

// Status reads the device's state. It does not wait for I/O.
func (d Device) Status() (Status, error) {
	m := newMessage(d, unix.DM_STATUS_TABLE_FLAG)
	if err := m.send(unix.DM_TABLE_STATUS); err != nil {
		return Status{}, err
	}
	s := Status{
		Number:    m.Dev,
		Loaded:    m.Flags&unix.DM_INACTIVE_PRESENT_FLAG != 0,
		Suspended: m.Flags&unix.DM_SUSPEND_FLAG != 0,
	}
	if m.Target_count > 0 {
		s.Table = Table{m.target.Length, cString(m.target.Target_type[:]), cString(m.parameters[:])}
	}
	return s, nil
}

func cString(field []byte) string {
	text, _, _ := bytes.Cut(field, []byte{0})
	return string(text)
}

// Load prepares a table, which Activate makes live. It opens the table's devices.
func (d Device) Load(t Table) error {
	m := newMessage(d, 0)
	if len(t.Target) >= len(m.target.Target_type) || len(t.Parameters) >= len(m.parameters) {
		return unix.ENAMETOOLONG
	}
	m.Target_count = 1
	m.target.Length = t.Sectors
	copy(m.target.Target_type[:], t.Target)
	copy(m.parameters[:], t.Parameters)
	return m.send(unix.DM_TABLE_LOAD)
}

// Activate holds new I/O back, waits for the I/O in flight, and switches to the loaded table. It
// does not freeze a file system on the device.
func (d Device) Activate() error {
	return newMessage(d, unix.DM_SKIP_LOCKFS_FLAG).send(unix.DM_DEV_SUSPEND)
}

// Switch loads and activates a table.
func (d Device) Switch(t Table) error {
	if err := d.Load(t); err != nil {
		return err
	}
	return d.Activate()
}

// RemoveAfterUse deletes the device once its last user has closed it, even if this process has ended by then.
func (d Device) RemoveAfterUse() error {
	return newMessage(d, unix.DM_DEFERRED_REMOVE).send(unix.DM_DEV_REMOVE)
}

// Remove deletes the device. It fails with EBUSY while the device is open.
func (d Device) Remove() error { return newMessage(d, 0).send(unix.DM_DEV_REMOVE) }
