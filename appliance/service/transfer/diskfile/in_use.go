package diskfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// claimFlags returns the flags that open a source. A block device is opened exclusively: that fails while it or
// one of its partitions is mounted or held, and keeps anybody from mounting it during the import.
func claimFlags(path string) int {
	if info, err := os.Stat(path); err == nil && info.Mode().Type() == fs.ModeDevice {
		return unix.O_EXCL
	}
	return 0
}

func deviceInUseError(path string) error {
	return api.Errorf(api.Busy, "%s is in use: it or one of its partitions is mounted, or is held by LVM, RAID, "+
		"multipath, swap or a program", path).
		WithHint("unmount or deactivate it first, or the image would lack the latest writes; `lsblk` shows what " +
			"uses it; for a path of a multipath disk, import the device in /dev/mapper")
}

// writableLoopDevices returns the loop devices that can change their files, by the paths of those files.
func writableLoopDevices() map[string][]string {
	devices := map[string][]string{}
	folders, _ := filepath.Glob("/sys/block/loop*") // the pattern is well-formed
	for _, folder := range folders {
		file, err := os.ReadFile(folder + "/loop/backing_file") // it is missing while nothing is attached
		if err != nil {
			continue
		}
		if readOnly, _ := os.ReadFile(folder + "/ro"); string(readOnly) != "1\n" {
			path := strings.TrimSuffix(string(file), "\n")
			devices[path] = append(devices[path], "/dev/"+filepath.Base(folder))
		}
	}
	return devices
}

// claimLoopDevices opens the loop devices of a file exclusively, until the import has ended. A file system that is
// mounted through a loop device has writes in memory that the file lacks. path has no links.
func (l *localFolder) claimLoopDevices(path string) error {
	for _, device := range l.loops[path] {
		_, err := l.open(device, unix.O_EXCL)
		if errors.Is(err, unix.EBUSY) {
			return api.Errorf(api.Busy, "%s is in use through %s, which is mounted or held", path, device).
				WithHint("unmount it first, or the image would lack the latest writes")
		} else if err != nil {
			return api.Errorf(api.Busy, "%s is attached to %s, which may be in use: %v", path, device,
				withoutPath(err)).WithHint("unmount it, and detach it with `losetup -d`")
		}
	}
	delete(l.loops, path) // a descriptor may name a file twice
	return nil
}
