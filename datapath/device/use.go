package device

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// InUse returns ErrInUse if the device or one of its partitions is mounted or claimed on this node.
// The error names the users that this mount namespace shows.
func (d *Device) InUse() error {
	var users []string
	for _, sys := range d.sysFolders() {
		users = append(users, usersOf(sys)...)
	}
	err := d.checkUnclaimed()
	if err == nil && len(users) == 0 {
		return nil
	}
	if err != nil && !errors.Is(err, unix.EBUSY) {
		return err
	}
	if len(users) == 0 {
		users = []string{"claimed by a mount in another namespace or by the kernel"}
	}
	return &InUseError{d.Path, strings.Join(users, ", ")}
}

// InUseError is the ErrInUse of Device.InUse.
type InUseError struct {
	Path  string
	Users string // in words
}

// Error implements error.
func (e *InUseError) Error() string {
	return fmt.Sprintf("device %s: %v: %s", e.Path, ErrInUse, e.Users)
}

// Unwrap returns ErrInUse.
func (e *InUseError) Unwrap() error { return ErrInUse }

// sysFolders returns the sysfs folders of the device and its partitions.
func (d *Device) sysFolders() []string {
	all := []string{resolve(d.sys)}
	// The kernel names a partition after its disk. A takeover waits for this search.
	found, _ := filepath.Glob(filepath.Join(all[0], filepath.Base(all[0])+"*", "partition"))
	for _, p := range found {
		all = append(all, filepath.Dir(p))
	}
	return all
}

// usersOf describes the users of the device whose sysfs folder is sys.
func usersOf(sys string) (users []string) {
	number := strings.TrimSpace(readAttr(sys, "dev"))
	for _, at := range mountPoints(number) {
		users = append(users, "mounted on "+at)
	}
	holders, _ := os.ReadDir(filepath.Join(sys, "holders"))
	for _, h := range holders {
		users = append(users, "held by "+h.Name())
	}
	swaps, _ := os.ReadFile("/proc/swaps")
	if bytes.Contains(swaps, []byte("/dev/"+filepath.Base(sys)+" ")) {
		users = append(users, "used as swap space")
	}
	return users
}

// mountPoints returns where the device "major:minor" is mounted in this mount namespace.
func mountPoints(number string) (at []string) {
	f, err := os.Open("/proc/self/mountinfo")
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		// proc_pid_mountinfo(5): the third field is major:minor, the fifth the mount point.
		if fields := strings.Fields(lines.Text()); len(fields) > 4 && number != "" && fields[2] == number {
			at = append(at, fields[4])
		}
	}
	return at
}
