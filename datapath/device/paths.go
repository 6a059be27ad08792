package device

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// PathCount tells how many paths the kernel has to a disk, and how many of them work.
type PathCount struct {
	Working, Total int
	Multipath      bool // the disk is a dm-multipath map, or lies on such a map
}

// CountPaths counts the paths of a dm-multipath map or of an NVMe namespace with native multipath. Any other disk
// has one path. A path that the kernel has removed from the map or the subsystem is not counted.
//
// It reads sysfs and the status of device-mapper and sends no command, so a dead disk cannot block it.
func CountPaths(path string) PathCount { return countPathsAt(sysOf(path)) }

func countPathsAt(sys string) PathCount {
	if readAttr(sys, "partition") != "" {
		sys = diskFolder(sys)
	}
	below := listFolder(sys + "/slaves")
	if strings.HasPrefix(readAttr(sys, "dm/uuid"), mapPrefix) {
		return countMapPaths(sys, below)
	}
	if len(below) == 1 { // such as a partition that kpartx has mapped
		return countPathsAt(below[0])
	}
	if count := countNVMePaths(sys); count.Total > 0 {
		return count
	}
	count := PathCount{Total: 1}
	if isRunning(sys) {
		count.Working = 1
	}
	return count
}

// countMapPaths asks both device-mapper and the paths' drivers. Device-mapper fails a path only after an I/O error or
// on multipathd's order, and the driver knows nothing of errors that the array returns.
func countMapPaths(sys string, below []string) PathCount {
	count := PathCount{Multipath: true}
	status, err := mapStatus(strings.TrimSpace(readAttr(sys, "dev")))
	active, total := parseMapStatus(status)
	count.Total = max(total, len(below)) // a deleted disk leaves sysfs, and stays in the map
	for _, path := range below {
		if isRunning(path) && (err != nil || slices.Contains(active, strings.TrimSpace(readAttr(path, "dev")))) {
			count.Working++
		}
	}
	return count
}

// mapStatus returns the status of the first target of a device, given as MAJOR:MINOR. Tests replace it.
var mapStatus = func(number string) (string, error) {
	b, err := mapperIoctl(number, dmTableStatus, 0, "")
	return firstTarget(b), err
}

// pathStatus matches a path in a multipath target's status: its device number, and A for active or F for failed.
var pathStatus = regexp.MustCompile(`(\d+:\d+) ([AF]) `)

// parseMapStatus returns the device numbers of the active paths, and the number of all paths.
func parseMapStatus(status string) (active []string, total int) {
	for _, m := range pathStatus.FindAllStringSubmatch(status, -1) {
		total++
		if m[2] == "A" {
			active = append(active, m[1])
		}
	}
	return active, total
}

// isRunning reports whether a disk exists and its SCSI device or NVMe controller, if any, is connected.
func isRunning(sys string) bool {
	if readAttr(sys, "dev") == "" {
		return false
	}
	return isConnected(readAttr(sys, "device/state"))
}

func isConnected(state string) bool {
	return slices.Contains([]string{"", "running", "quiesce", "live"}, strings.TrimSpace(state))
}

// nvmeDiskName matches the name of a namespace: its subsystem, and its number.
var nvmeDiskName = regexp.MustCompile(`^(nvme\d+)(n\d+)$`)

// countNVMePaths counts the hidden disks, such as nvme0c1n2, that a subsystem's controllers have for a namespace. The
// ANA state "inaccessible" counts as working: it is the normal state of a standby controller.
func countNVMePaths(sys string) (count PathCount) {
	name := nvmeDiskName.FindStringSubmatch(filepath.Base(sys))
	if name == nil {
		return count
	}
	paths, _ := filepath.Glob(sys + "/device/nvme*/" + name[1] + "c*" + name[2])
	for _, path := range paths {
		count.Total++
		lost := strings.TrimSpace(readAttr(path, "ana_state")) == "persistent-loss"
		if !lost && isConnected(readAttr(filepath.Dir(path), "state")) {
			count.Working++
		}
	}
	return count
}
