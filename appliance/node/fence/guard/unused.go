package guard

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// CheckUnused returns an error if a device is mounted, is held by a program such as xfs_repair, or has a write in
// flight. Together with AwaitUnmarked it gives a new daemon the proof that the guard of its predecessor would give.
// Reads do not count, because udev reads every disk while a machine boots. A device that is gone is unused.
func CheckUnused(path string) error {
	w := &watchedDevice{path: path}
	f, st, err := w.open(unix.O_EXCL)
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	counters, err := readFields(fmt.Sprintf("/sys/dev/block/%d:%d/inflight", unix.Major(st.Rdev), unix.Minor(st.Rdev)), 2)
	if err == nil && counters[1] != "0" {
		return fmt.Errorf("%s has %s writes in flight", path, counters[1])
	}
	return err
}
