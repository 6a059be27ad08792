package heartbeat

import (
	"log/slog"
	"os"

	"golang.org/x/sys/unix"
)

// The nice values of a thread without real-time priority. lunard.service allows only the second.
const (
	wantedNice  = -15
	allowedNice = -10
)

// raisePriority gives the calling thread the lowest real-time priority, which is above every ordinary
// thread, or else a better nice value.
//
// With one CPU it is always the nice value. Go's runtime spins while another thread holds a
// goroutine's state, and a real-time thread would keep that one from the CPU: the whole machine would
// stand still until the kernel throttles it, for a second each time.
func raisePriority(log *slog.Logger) {
	var err error
	if hasSeveralCPUs() {
		if err = schedule(unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: 1}); err == nil {
			return
		}
	}
	niceErr := schedule(unix.SchedAttr{Nice: wantedNice})
	if niceErr != nil {
		niceErr = schedule(unix.SchedAttr{Nice: allowedNice})
	}
	switch {
	case niceErr != nil:
		log.Warn("heartbeats are sent at normal priority: some may be late on a busy machine", "error", niceErr)
	case err != nil:
		log.Info("heartbeats are sent with a lower nice value instead of real-time priority", "error", err)
	}
}

// hasSeveralCPUs reports whether the calling thread may run on more than one.
func hasSeveralCPUs() bool {
	var cpus unix.CPUSet
	return unix.SchedGetaffinity(0, &cpus) != nil || cpus.Count() > 1 // it fails if the set is too small
}

// schedule changes the calling thread, and none that it starts.
func schedule(attr unix.SchedAttr) error {
	attr.Size, attr.Flags = unix.SizeofSchedAttr, unix.SCHED_FLAG_RESET_ON_FORK
	return os.NewSyscallError("sched_setattr", unix.SchedSetAttr(0, &attr, 0))
}
