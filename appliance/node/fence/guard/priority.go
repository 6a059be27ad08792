package guard

import (
	"fmt"
	"os"
	"runtime/debug"
	"strconv"

	"golang.org/x/sys/unix"
)

// heapLimit bounds the guard's memory. Shutting down 128 volumes at once takes up to 16 MiB, mostly for thread stacks.
// Near the limit, the runtime would collect garbage continuously.
const heapLimit = 48 << 20

// priority is in the middle of the real-time range: before ordinary threads, after the kernel's own.
const priority = 50

// mlockOnFault is MCL_ONFAULT of sys/mman.h: lock pages when they are first used.
const mlockOnFault = 4

// prioritize protects the guard from garbage collection, paging and scheduling delays, as far as
// the kernel allows.
func (s *server) prioritize() {
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(heapLimit)
	s.report.Locked = s.recordOutcome("memory is not locked", lockMemory())
	s.report.RealTime = s.recordOutcome("not scheduled in real time", setRealTime())
	// This fails without CAP_SYS_RESOURCE. The score inherited from the daemon is low enough then.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0)
	_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0) // keeps the key out of core files
	// Run the shutdown code once to fault its pages in. The ioctl has no effect on a socket.
	_ = sendShutdown(fdSocket)
	_ = unix.PidfdSendSignal(fdParent, 0, nil, 0)
}

func (s *server) recordOutcome(words string, err error) bool {
	if err != nil {
		s.report.Notes = append(s.report.Notes, fmt.Sprintf("%s: %v", words, err))
	}
	return err == nil
}

// lockMemory locks pages as they are first used, and faults in the program text. Locking the Go
// heap's whole reservation would waste 64 MiB.
func lockMemory() error {
	if err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | mlockOnFault); err != nil {
		return err
	}
	return populateText()
}

// setRealTime moves every thread to SCHED_RR. New threads inherit it.
//
// A thread of the Go runtime may spin until another thread has run, as during a garbage collection. Under SCHED_FIFO,
// which has no time slices, spinning threads can keep all CPUs from that thread and from the rest of the machine.
func setRealTime() error {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return err
	}
	for _, t := range tasks {
		tid, err := strconv.Atoi(t.Name())
		if err != nil {
			continue
		}
		attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: priority}
		if err := unix.SchedSetAttr(tid, &attr, 0); err != nil {
			return err
		}
	}
	return nil
}
