package host

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// resolveTries bounds the repetitions of a lookup that a concurrent mount or rename has disturbed.
const resolveTries = 100

// programFolders are searched after the driver's PATH.
var programFolders = []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"}

// resolve returns the name under which the driver sees a file of the machine. It follows links as
// the machine would, so an absolute one stays below Root.
func (in *Initiator) resolve(path string) (string, error) {
	root, err := unix.Open(in.Root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer func() { _ = unix.Close(root) }()
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT}
	fd, err := unix.Openat2(root, path, &how)
	for try := 1; errors.Is(err, unix.EAGAIN) && try < resolveTries; try++ {
		fd, err = unix.Openat2(root, path, &how)
	}
	if err != nil {
		return "", err
	}
	defer func() { _ = unix.Close(fd) }()
	return os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
}

// resolveAll resolves name in each of the machine's folders that has it.
func (in *Initiator) resolveAll(folders []string, name string) (found []string) {
	for _, folder := range folders {
		if path, err := in.resolve(filepath.Join(folder, name)); err == nil {
			found = append(found, path)
		}
	}
	return found
}

// findProgram returns the machine's own name for a program. Some have no shell and no env to search for it.
func (in *Initiator) findProgram(name string) (string, error) {
	for _, folder := range slices.Concat(filepath.SplitList(os.Getenv("PATH")), programFolders) {
		path := filepath.Clean("/" + folder + "/" + name)
		if seen, err := in.resolve(path); err == nil && unix.Access(seen, unix.X_OK) == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("this node needs %s: %w", name, exec.ErrNotFound)
}
