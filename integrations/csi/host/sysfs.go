package host

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const sectorSize = 512

// attribute returns the value of a file in sysfs, or "" if it cannot be read.
func attribute(path string) string {
	data, _ := os.ReadFile(path)
	return strings.TrimSpace(string(data))
}

func glob(pattern string) []string {
	found, _ := filepath.Glob(pattern) // fails only on a malformed pattern
	return found
}

// Device is the kernel's name of a block device, such as sdb or dm-3.
type Device string

func devicesAt(pattern string) (out []Device) {
	for _, path := range glob(pattern) {
		out = append(out, Device(filepath.Base(path)))
	}
	return out
}

// Path returns the device's node.
func (d Device) Path() string { return "/dev/" + string(d) }

// Size returns the device's size in bytes, or 0 if it is gone.
func (d Device) Size() int64 {
	sectors, _ := strconv.ParseInt(attribute(d.sys("size")), 10, 64)
	return sectors * sectorSize
}

func (d Device) sys(name string) string { return "/sys/block/" + string(d) + "/" + name }
func (d Device) mapName() string        { return attribute(d.sys("dm/name")) }
func (d Device) members() []Device      { return devicesAt(d.sys("slaves/*")) }

// iscsiSession is the kernel's state of one path.
type iscsiSession struct {
	dir               string // in sysfs
	portal, initiator string
	loggedIn          bool
	disk              Device // empty until the LUN is scanned
}

// sessions returns all sessions with the LUN's target.
func (l *LUN) sessions() (out []iscsiSession) {
	for _, dir := range glob("/sys/class/iscsi_session/session*") {
		if attribute(dir+"/targetname") != l.Target {
			continue
		}
		connection := "/sys/class/iscsi_connection/connection" + strings.TrimPrefix(filepath.Base(dir), "session") + ":0"
		s := iscsiSession{
			dir: dir, initiator: attribute(dir + "/initiatorname"), loggedIn: attribute(dir+"/state") == "LOGGED_IN",
			portal: net.JoinHostPort(attribute(connection+"/persistent_address"), attribute(connection+"/persistent_port")),
		}
		if disks := devicesAt(fmt.Sprintf("%s/device/target*/*:%d/block/*", dir, l.Number)); len(disks) > 0 {
			s.disk = disks[0]
		}
		out = append(out, s)
	}
	return out
}

func anyLoggedIn(sessions []iscsiSession) bool {
	return slices.ContainsFunc(sessions, func(s iscsiSession) bool { return s.loggedIn })
}

func hasSession(sessions []iscsiSession, portal string) bool {
	return slices.ContainsFunc(sessions, func(s iscsiSession) bool { return s.portal == portal })
}

// scan makes the kernel look for a LUN. The caller sees a failure by the missing disk.
func (s *iscsiSession) scan(lun uint16) {
	if device, err := filepath.EvalSymlinks(s.dir + "/device"); err == nil {
		_ = os.WriteFile("/sys/class/scsi_host/"+filepath.Base(filepath.Dir(device))+"/scan", fmt.Append(nil, "- - ", lun), 0)
	}
}

// wwid returns multipath's name for the LUN.
func (l *LUN) wwid() string { return "3" + l.NAA }

// multipathMap returns the map with the LUN's identity, or "".
func (l *LUN) multipathMap() Device {
	for _, d := range devicesAt("/sys/block/dm-*") {
		if attribute(d.sys("dm/uuid")) == "mpath-"+l.wwid() {
			return d
		}
	}
	return ""
}

// disks returns the LUN's disk on each path, after checking its identity.
func (l *LUN) disks() (out []Device, err error) {
	for _, s := range l.sessions() {
		if s.initiator != l.Initiator {
			return nil, fmt.Errorf("%w: target %s has a session of %q: log it out", ErrRefused, l.Target, s.initiator)
		}
		if s.disk == "" {
			continue
		}
		switch id := attribute(s.disk.sys("device/wwid")); id {
		case "naa." + l.NAA:
			out = append(out, s.disk)
		case "": // not usable yet
		default:
			return nil, fmt.Errorf("%w: %s at %s is %s, not naa.%s", ErrRefused, s.disk, s.portal, id, l.NAA)
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("target %s shows no disk", l.Target)
	}
	return out, nil
}

// Device returns the device of a connected LUN. It fails unless each path of that device belongs to
// the LUN's target and has its identity.
func (l *LUN) Device() (Device, error) {
	m := l.multipathMap()
	members := m.members() // first, so that a path that is being added is among the disks
	disks, err := l.disks()
	switch {
	case err != nil:
		return "", err
	case !l.Multipath && m != "":
		return "", fmt.Errorf("%w: multipathd holds %s: turn the driver's multipath option on", ErrRefused, disks[0])
	case !l.Multipath:
		return disks[0], nil
	case m == "" || m.Size() == 0:
		return "", fmt.Errorf("there is no map %s: multipathd must run and must not blacklist vendor LUNAR", l.wwid())
	}
	for _, member := range members {
		if !slices.Contains(disks, member) {
			return "", fmt.Errorf("%w: map %s includes %s, which is not a disk of target %s",
				ErrRefused, l.wwid(), member, l.Target)
		}
	}
	return m, nil
}
