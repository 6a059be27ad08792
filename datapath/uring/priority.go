package uring

import (
	"os"

	"golang.org/x/sys/unix"
)

// maxPriority is the distance between the worst nice value and the best.
const maxPriority = 39

// raisePriority lowers the calling thread's nice value by steps; the kernel stops at -20.
//
// The thread's io_uring workers inherit the value, as they should: they do its I/O. No thread of the
// Go runtime does, because a locked thread leaves it to another to start them. systemd's filter of
// system calls lets sched_setattr(2) pass, but not setpriority(2).
func raisePriority(steps int) error {
	if steps == 0 {
		return nil
	}
	attr, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		return os.NewSyscallError("sched_getattr", err)
	}
	attr.Nice -= int32(steps)
	attr.Runtime = 0 // the default slice, not its present length
	return os.NewSyscallError("sched_setattr", unix.SchedSetAttr(0, attr, 0))
}
