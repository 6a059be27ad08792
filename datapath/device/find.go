package device

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// blockDevices is the sysfs folder of all block devices.
const blockDevices = "/sys/class/block"

// Find returns the paths of all devices of the LUN wwid, including a multipath map and its paths.
// It reads only sysfs, so it disturbs no device and may be called often.
func Find(wwid string) ([]string, error) {
	all, err := Scan(nil)
	return all.Find(wwid), err
}

// Inventory holds the identities that block devices had during a Scan, by path.
type Inventory map[string]string

// Scan reads the identities of the block devices, for any number of searches. filter, if not nil, selects the paths.
func Scan(filter func(paths []string) []string) (Inventory, error) {
	paths, err := listDevices()
	if err != nil {
		return nil, err
	}
	if filter != nil {
		paths = filter(paths)
	}
	all := make(Inventory, len(paths))
	for _, path := range paths {
		all[path], _ = identify(blockDevices + "/" + sysName(path))
	}
	return all, nil
}

// Find returns the sorted paths of the scanned devices of the LUN wwid.
func (all Inventory) Find(wwid string) (paths []string) {
	for path, found := range all {
		if SameLUN(found, wwid) || hasPlaceholderAt(blockDevices+"/"+sysName(path), wwid) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return paths
}

// Paths lists all block devices.
func Paths() []string {
	paths, _ := listDevices()
	return paths
}

func listDevices() (paths []string, err error) {
	entries, err := os.ReadDir(blockDevices)
	for _, e := range entries {
		paths = append(paths, devicePath(e.Name()))
	}
	return paths, err
}

// PathsOfMap lists the devices below a multipath map. Any other device has none.
func PathsOfMap(path string) (paths []string) {
	sys := sysOf(path)
	if !strings.HasPrefix(readAttr(sys, "dm/uuid"), mapPrefix) {
		return nil
	}
	for _, below := range listFolder(sys + "/slaves") {
		paths = append(paths, devicePath(filepath.Base(below)))
	}
	return paths
}

// devicePath returns the path of the device with a name in sysfs, which writes "/" as "!".
func devicePath(name string) string { return "/dev/" + strings.ReplaceAll(name, "!", "/") }
