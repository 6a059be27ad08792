// Package publish makes the tree of package clusterfs visible to the whole machine when the daemon
// runs in a private mount namespace, as in systemd's sandbox.
//
// Show clones the daemon's mount and attaches it at the same path in the machine's namespace. Both
// mounts are one file system, which ends with the daemon; Hide removes the leftover mount. The
// caller needs full privileges and must exit soon after Show.
package publish

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// fsType is the tree's type in proc_pid_mountinfo(5).
const fsType = "fuse.lunar"

// initPID identifies the machine's mount namespace. A unit's commands run in a private one, even
// with systemd's "+" prefix.
const initPID = 1

// Show attaches the tree that process pid has mounted, and writes its path to the file record.
// Without such a tree, or when it is there already, it does nothing and the path is empty.
func Show(pid int, record string) (path string, err error) {
	if path, err = mountPoint(pid); path == "" {
		return "", err
	}
	if there, err := mountPoint(initPID); err != nil || there == path {
		return "", err
	}
	tree := -1
	err = inMountNamespace(pid, func() (err error) {
		tree, err = unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		return err
	})
	if err != nil {
		return "", fmt.Errorf("clone %s of process %d: %w", path, pid, err)
	}
	defer func() { _ = unix.Close(tree) }()
	if err := os.WriteFile(record, []byte(path), 0o600); err != nil {
		return "", err
	}
	err = inMountNamespace(initPID, func() error {
		return errors.Join(os.MkdirAll(path, 0o755), unix.MoveMount(tree, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH))
	})
	if err != nil {
		return "", fmt.Errorf("mount %s: %w", path, err)
	}
	return path, nil
}

// Hide detaches the mount that Show attached.
func Hide(record string) error {
	path, err := os.ReadFile(record)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if there, err := mountPoint(initPID); err == nil && there == string(path) {
		err = inMountNamespace(initPID, func() error { return unix.Unmount(there, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) })
		if err != nil && !errors.Is(err, unix.EINVAL) { // EINVAL: already unmounted
			return fmt.Errorf("unmount %s: %w", there, err)
		}
	}
	return os.Remove(record)
}

// inMountNamespace runs fn in a process's mount namespace.
func inMountNamespace(pid int, fn func() error) error {
	there, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	defer func() { _ = there.Close() }()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread stays in the other namespace
		err := unix.Unshare(unix.CLONE_FS)
		if err == nil {
			err = unix.Setns(int(there.Fd()), unix.CLONE_NEWNS)
		}
		if err == nil {
			err = fn()
		}
		done <- err
	}()
	return <-done
}

// mountPoint returns where a process sees the tree, or "".
func mountPoint(pid int) (string, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid))
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(text)) {
		front, back, _ := strings.Cut(line, " - ")
		fields, tail := strings.Fields(front), strings.Fields(back)
		const point = 4
		if len(fields) > point && len(tail) > 0 && tail[0] == fsType {
			return unescape.Replace(fields[point]), nil
		}
	}
	return "", nil
}

var unescape = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
