// Package ioflusher handles PR_SET_IO_FLUSHER. A thread with that flag allocates memory without starting I/O, and only
// the dirty pages of the disk that it writes to slow it down. New threads, io_uring's workers and child processes
// inherit the flag. Changing or reading it needs CAP_SYS_RESOURCE.
package ioflusher

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// SetAll makes all threads of this process flushers.
func SetAll() error {
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}

// IsSet reports whether the calling thread is a flusher.
func IsSet() bool {
	set, err := unix.PrctlRetInt(unix.PR_GET_IO_FLUSHER, 0, 0, 0, 0)
	return err == nil && set == 1
}

// StartWithout starts a program that must not be a flusher, because it may exhaust the memory: the allocations of a
// flusher never invoke the OOM killer. The program also loses this process's protection from the OOM killer.
func StartWithout(cmd *exec.Cmd) error {
	if err := startWithoutFlag(cmd); err != nil {
		return err
	}
	var writing sync.WaitGroup
	writing.Go(func() { // the caller's thread may be confined
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", cmd.Process.Pid), []byte(programScore), 0o600)
	})
	writing.Wait()
	return nil
}

// programScore makes the OOM killer prefer such a program to guests and services.
const programScore = "500"

func startWithoutFlag(cmd *exec.Cmd) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if !IsSet() {
		return cmd.Start()
	}
	if err := unix.Prctl(unix.PR_SET_IO_FLUSHER, 0, 0, 0, 0); err != nil {
		return err
	}
	err := cmd.Start()
	return errors.Join(err, unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0))
}
