package heartbeat

import (
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Now reads CLOCK_MONOTONIC, the clock of all times here. The runtime does so without a system call.
func Now() time.Duration { return time.Duration(nanotime()) }

// sleepUntil sleeps in the kernel until an instant of Now.
func sleepUntil(t time.Duration) {
	for left := t - Now(); left > 0; left = t - Now() {
		ts := unix.NsecToTimespec(int64(left))
		if blockingSleep(&ts) != unix.EINTR {
			return
		}
	}
}

// blockingSleep gives the thread's P away at once. During an ordinary system call, the runtime's monitor polls the P for
// 10 ms before it takes it. That would cost about 60 wake-ups for each tick.
//
//go:nosplit
//go:norace
func blockingSleep(ts *unix.Timespec) syscall.Errno {
	entersyscallblock()
	_, _, errno := syscall.RawSyscall6(unix.SYS_CLOCK_NANOSLEEP, unix.CLOCK_MONOTONIC, 0, uintptr(unsafe.Pointer(ts)), 0, 0, 0)
	exitsyscall()
	return errno
}

// The runtime keeps these functions for such use: go.dev/issue/67401.

//go:linkname nanotime runtime.nanotime
func nanotime() int64

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()
