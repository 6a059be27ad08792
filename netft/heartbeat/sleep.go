package heartbeat

import (
	"time"
	_ "unsafe" // for go:linkname

	"golang.org/x/sys/unix"
)

// Now reads CLOCK_MONOTONIC, the clock of all times here. The runtime does so without a system call.
func Now() time.Duration { return time.Duration(nanotime()) }

// sleepUntil sleeps in the kernel until an instant of Now.
//
// It must not give the thread's P away early, although that would save processor time. The P would go to a thread of
// ordinary priority, and on a busy machine the heartbeats would wait for that thread.
func sleepUntil(t time.Duration) {
	for left := t - Now(); left > 0; left = t - Now() {
		ts := unix.NsecToTimespec(int64(left))
		if unix.ClockNanosleep(unix.CLOCK_MONOTONIC, 0, &ts, nil) != unix.EINTR {
			return
		}
	}
}

// The runtime keeps this function for such use: go.dev/issue/67401.
//
//go:linkname nanotime runtime.nanotime
func nanotime() int64
