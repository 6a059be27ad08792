package heartbeat

import (
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sleepUntil sleeps in the kernel until an instant of Now.
func sleepUntil(t time.Duration) {
	ts := unix.NsecToTimespec(int64(t))
	for blockingSleep(&ts) == unix.EINTR {
		continue
	}
}

// blockingSleep gives the thread's P away at once. During an ordinary system call, the runtime's monitor polls the P for
// 10 ms before it takes it. That would cost about 60 wake-ups for each tick.
//
//go:nosplit
//go:norace
func blockingSleep(ts *unix.Timespec) syscall.Errno {
	entersyscallblock()
	_, _, errno := syscall.RawSyscall6(unix.SYS_CLOCK_NANOSLEEP, unix.CLOCK_MONOTONIC, unix.TIMER_ABSTIME,
		uintptr(unsafe.Pointer(ts)), 0, 0, 0)
	exitsyscall()
	return errno
}

// The runtime keeps both functions for such use: go.dev/issue/67401.

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()
