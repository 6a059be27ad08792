package device

import (
	"os"
	"path/filepath"
	"strings"
)

// blockDevices is the sysfs folder of all block devices.
const blockDevices = "/sys/class/block"

// Find returns the paths of all devices of the LUN wwid, including a multipath map and its paths.
// It reads only sysfs, so it disturbs no device and may be called often.
func Find(wwid string) (paths []string, err error) {
	entries, err := os.ReadDir(blockDevices)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		sys := filepath.Join(blockDevices, e.Name())
		if found, _ := identify(sys); SameLUN(found, wwid) || hasPlaceholderAt(sys, wwid) {
			// sysfs writes "/" as "!"
			paths = append(paths, "/dev/"+strings.ReplaceAll(e.Name(), "!", "/"))
		}
	}
	return paths, nil
}

// Paths lists all block devices.
func Paths() (paths []string) {
	entries, _ := os.ReadDir(blockDevices)
	for _, e := range entries {
		paths = append(paths, "/dev/"+strings.ReplaceAll(e.Name(), "!", "/"))
	}
	return paths
}
