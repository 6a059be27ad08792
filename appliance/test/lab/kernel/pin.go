package kernel

import (
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// pinnedKernels counts the calls of pinThread.
var pinnedKernels atomic.Uint32

// pinThread binds the calling thread, and what it starts, to one of its processors. Calls take these
// in turn, and each process begins with another.
func pinThread() error {
	var allowed, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return err
	}
	var processors []int
	for i := 0; len(processors) < allowed.Count(); i++ {
		if allowed.IsSet(i) {
			processors = append(processors, i)
		}
	}
	one.Set(processors[(os.Getpid()+int(pinnedKernels.Add(1)))%len(processors)])
	return unix.SchedSetaffinity(0, &one)
}
