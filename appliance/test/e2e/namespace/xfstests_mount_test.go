package clusterfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// xfstests mounts its two file systems by name and looks for these names in the mount table. Here
// they are two folders of a node's tree. Each gets its own mount of the node's FUSE connection,
// because bind mounts would all have the tree's name.
const (
	mountProgram = "mount.fuse" // the test binary acts as this helper
	nodeFD       = 3            // the node's process, a pidfd
	fuseEnv      = "LUNAR_FUSE" // the number of the node's descriptor of /dev/fuse
	foldersEnv   = "LUNAR_FOLDERS"
)

// mountFlags are the options that xfstests may use.
var mountFlags = map[string]uintptr{
	"rw": 0, "ro": unix.MS_RDONLY, "noatime": unix.MS_NOATIME, "nodiratime": unix.MS_NODIRATIME, "relatime": unix.MS_RELATIME,
	"strictatime": unix.MS_STRICTATIME, "noexec": unix.MS_NOEXEC, "nosuid": unix.MS_NOSUID,
	"nodev": unix.MS_NODEV, "remount": unix.MS_REMOUNT,
}

// mountFolder implements mount.fuse(8): NAME TARGET [-o OPTIONS].
func mountFolder(args []string) error {
	if len(args) < 2 {
		return errors.New("usage: mount.fuse NAME TARGET [-o OPTIONS]")
	}
	name, target := args[0], args[1]
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV) // as the node's own mount
	for i, arg := range args {
		if arg != "-o" || i+1 == len(args) {
			continue
		}
		for _, option := range strings.Split(args[i+1], ",") {
			flag, known := mountFlags[option]
			if !known {
				return fmt.Errorf("unknown option %q", option)
			}
			flags |= flag
		}
	}
	if flags&unix.MS_REMOUNT == 0 {
		if err := mountNamed(name, target); err != nil {
			return err
		}
	}
	return unix.Mount("", target, "", unix.MS_REMOUNT|unix.MS_BIND|flags, "")
}

// mountNamed mounts the folder of that name.
func mountNamed(name, target string) error {
	fd, err := nodeFUSE()
	if err != nil {
		return err
	}
	tree, err := os.MkdirTemp("", "tree")
	if err != nil {
		return err
	}
	defer os.Remove(tree)
	err = unix.Mount(name, tree, "fuse", unix.MS_NOSUID|unix.MS_NODEV, fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", fd))
	unix.Close(fd) // or the tree would outlive a node that dies
	if err != nil {
		return fmt.Errorf("mount %s: %w", name, err)
	}
	defer unix.Unmount(tree, unix.MNT_DETACH)
	return unix.Mount(filepath.Join(tree, os.Getenv(foldersEnv), name), target, "", unix.MS_BIND, "")
}

// nodeFUSE duplicates the node's /dev/fuse descriptor.
func nodeFUSE() (int, error) {
	number, err := strconv.Atoi(os.Getenv(fuseEnv))
	if err != nil {
		return -1, err
	}
	return unix.PidfdGetfd(nodeFD, number, 0)
}

// findFUSE returns the number of a process's /dev/fuse descriptor.
func findFUSE(pid int) (string, error) {
	all, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, fd := range all {
		if to, _ := os.Readlink(fd); to == "/dev/fuse" {
			return filepath.Base(fd), nil
		}
	}
	return "", errors.Join(errors.New("the node has not opened /dev/fuse"), err)
}
