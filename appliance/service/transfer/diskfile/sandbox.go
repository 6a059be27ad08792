package diskfile

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/internal/ioflusher"
)

// Landlock access rights for files, and for folders of programs and libraries.
const (
	mayRead  = unix.LANDLOCK_ACCESS_FS_READ_FILE
	mayWrite = mayRead | unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_TRUNCATE
	mayRun   = mayRead | unix.LANDLOCK_ACCESS_FS_READ_DIR | unix.LANDLOCK_ACCESS_FS_EXECUTE
)

// systemPaths are the paths that any program needs in order to run.
var systemPaths = map[string]uint64{
	"/usr": mayRun, "/lib": mayRun, "/lib64": mayRun, "/bin": mayRun, "/nix/store": mayRun,
	"/etc/ld.so.cache": mayRead, "/etc/ld.so.preload": mayRead, "/etc/ssl": mayRead, "/etc/pki": mayRead, "/etc/gnutls": mayRead,
	"/etc/crypto-policies": mayRead,
	"/dev/null":            mayWrite, "/dev/urandom": mayRead, "/dev/random": mayRead, "/sys": mayRead | unix.LANDLOCK_ACCESS_FS_READ_DIR,
}

// pathAccess maps paths to their Landlock access rights.
type pathAccess map[string]uint64

// handledRights returns the file system and network rights that a Landlock ABI version can
// restrict.
func handledRights(version int) (files, net uint64) {
	bits := map[int]int{1: 13, 2: 14, 3: 15, 4: 15}
	n, ok := bits[version]
	if !ok {
		n = 16
	}
	if version >= 4 {
		net = unix.LANDLOCK_ACCESS_NET_BIND_TCP | unix.LANDLOCK_ACCESS_NET_CONNECT_TCP
	}
	return 1<<n - 1, net
}

// attrSize covers the first two fields of the ruleset attributes. Fields that the kernel does not
// know must be left out or zero.
const attrSize = 16

// runConfined runs a program that can open only systemPaths and the paths in a, and cannot use TCP.
// On a kernel without Landlock it runs unconfined.
func runConfined(cmd *exec.Cmd, a pathAccess) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked: the confined thread ends with this goroutine
		if err := confine(filepath.Dir(cmd.Path), a); err != nil {
			done <- err
			return
		}
		if err := ioflusher.StartWithout(cmd); err != nil {
			done <- err
			return
		}
		done <- cmd.Wait() // Pdeathsig requires the thread to outlive the program
	}()
	return <-done
}

// confine restricts the calling thread and the processes that it starts.
func confine(programs string, a pathAccess) error {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return nil
	}
	files, net := handledRights(int(version))
	attr := unix.LandlockRulesetAttr{Handled_access_fs: files, Handled_access_net: net}
	fd, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), attrSize, 0)
	if errno != 0 {
		return fmt.Errorf("confine qemu-img: %w", errno)
	}
	defer func() { _ = unix.Close(int(fd)) }()
	err := allowPath(int(fd), programs, mayRun&files)
	for _, list := range []pathAccess{systemPaths, a} {
		for path, access := range list {
			err = errors.Join(err, allowPath(int(fd), path, access&files))
		}
	}
	if err == nil {
		err = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	}
	if err != nil {
		return fmt.Errorf("confine qemu-img: %w", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, fd, 0, 0); errno != 0 {
		return fmt.Errorf("confine qemu-img: %w", errno)
	}
	return nil
}

// allowPath adds a rule. It skips a path that is missing or that the user cannot open.
func allowPath(ruleset int, path string, access uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EACCES) {
		return nil
	}
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer func() { _ = unix.Close(fd) }()
	rule := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
	_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, uintptr(ruleset), unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
	if errno != 0 {
		return fmt.Errorf("%s: %w", path, errno)
	}
	return nil
}
