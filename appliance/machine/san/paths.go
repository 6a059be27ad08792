package san

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

const sectorSize = 512

// nvmePath matches a path of NVMe's native multipath. Its groups form the name of the combined device.
var nvmePath = regexp.MustCompile(`^(nvme\d+)c\d+(n\d+)$`)

// paths lists the disks of sessions. It sends no command to a disk.
func (m *Machine) paths(sessions []session) (all []api.SANPath) {
	for _, s := range sessions {
		pattern, wwid := "/device/target*/*/block/*", "/device/wwid"
		if s.protocol == api.SANNVMeTCP {
			pattern, wwid = "/nvme*n*", "/wwid"
		}
		for _, dir := range glob(s.dir + pattern) {
			sectors, _ := strconv.ParseInt(attribute(dir+"/size"), 10, 64)
			p := api.SANPath{
				Protocol: s.protocol, Connection: s.owner, Portal: s.portal, Target: s.target, Disk: filepath.Base(dir),
				Multipath: multipathOf(dir), WWID: attribute(dir + wwid),
				Size: sectors * sectorSize, State: api.SANFailed,
			}
			if state := attribute(dir + "/device/state"); s.up && (state == "running" || state == "live") {
				p.State = api.SANConnected
			}
			all = append(all, p)
		}
	}
	return all
}

// passive reports whether the array serves no I/O on a path, by its ANA or ALUA state. The session may still be up.
func (m *Machine) passive(p api.SANPath) bool {
	dir := m.path("/sys/class/block/" + p.Disk)
	return slices.Contains([]string{"inaccessible", "persistent-loss", "change"}, attribute(dir+"/ana_state")) ||
		slices.Contains([]string{"standby", "unavailable", "offline", "transitioning"},
			attribute(dir+"/device/access_state"))
}

func multipathOf(disk string) string {
	if name := filepath.Base(disk); nvmePath.MatchString(name) {
		return nvmePath.ReplaceAllString(name, "/dev/$1$2")
	}
	for _, holder := range glob(disk + "/holders/*") {
		if strings.HasPrefix(attribute(holder+"/dm/uuid"), "mpath-") {
			return "/dev/mapper/" + attribute(holder+"/dm/name")
		}
	}
	return ""
}

// firstUse describes a volume or another user of the paths' disks, or returns "".
func (m *Machine) firstUse(paths []api.SANPath, volumes map[string]string) string {
	if len(paths) == 0 {
		return ""
	}
	for _, p := range paths {
		if name := volumes[p.WWID]; name != "" {
			return "volume " + name
		}
	}
	open := m.openDevices()
	for _, p := range paths {
		if use := m.useOf(nvmePath.ReplaceAllString(p.Disk, "$1$2"), open); use != "" {
			return use
		}
	}
	return ""
}

// useOf describes what uses a block device, its partitions or its multipath map, or returns "".
func (m *Machine) useOf(name string, open map[string]string) string {
	dir := m.path("/sys/class/block/" + name)
	if program := open[attribute(dir+"/dev")]; program != "" {
		return fmt.Sprintf("/dev/%s, which %s has open", name, program)
	}
	holders := glob(dir + "/holders/*")
	for _, holder := range holders {
		if !strings.Contains(attribute(holder+"/dm/uuid"), "mpath-") {
			return fmt.Sprintf("/dev/%s, which is part of %s", name, filepath.Base(holder))
		}
	}
	for _, above := range slices.Concat(holders, glob(dir+"/"+name+"*")) {
		if use := m.useOf(filepath.Base(above), open); use != "" {
			return use
		}
	}
	// A mount in any namespace claims the device. A holder claims it too, and with it the device's partitions.
	if len(holders) > 0 || exists(dir+"/partition") {
		return ""
	}
	fd, err := unix.Open(m.path("/dev/"+name), unix.O_RDONLY|unix.O_EXCL|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err == nil {
		_ = unix.Close(fd)
	}
	if errors.Is(err, unix.EBUSY) {
		return fmt.Sprintf("/dev/%s, which is mounted or claimed", name)
	}
	return ""
}

// inspectors open disks without depending on them.
var inspectors = []string{"multipathd", "multipath", "kpartx", "systemd-udevd", "(udev-worker)", "scsi_id", "blkid"}

// openDevices maps MAJOR:MINOR of each open block device to the name of a program that has opened it.
func (m *Machine) openDevices() map[string]string {
	open := map[string]string{}
	for _, process := range glob(m.path("/proc/[0-9]*")) {
		program := attribute(process + "/comm")
		if slices.Contains(inspectors, program) {
			continue
		}
		for _, fd := range glob(process + "/fd/*") {
			var stat unix.Stat_t
			// Only files in /dev are examined, since a file on a dead mount would block.
			link, _ := os.Readlink(fd)
			if strings.HasPrefix(link, "/dev/") && unix.Stat(fd, &stat) == nil &&
				stat.Mode&unix.S_IFMT == unix.S_IFBLK {
				open[fmt.Sprintf("%d:%d", unix.Major(stat.Rdev), unix.Minor(stat.Rdev))] = program
			}
		}
	}
	return open
}
