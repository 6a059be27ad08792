package heartbeat

import (
	"log/slog"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// raisedOn returns how a thread is scheduled that raises its priority with that many CPUs.
func raisedOn(t *testing.T, count int) *unix.SchedAttr {
	t.Helper()
	if os.Geteuid() != 0 || runtime.NumCPU() < count {
		t.Skipf("needs root and %d CPUs", count)
	}
	var attr *unix.SchedAttr
	failure := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		var cpus unix.CPUSet
		err := unix.SchedGetaffinity(0, &cpus)
		for cpu := 0; cpus.Count() > count; cpu++ {
			cpus.Clear(cpu)
		}
		if err == nil {
			err = unix.SchedSetaffinity(0, &cpus)
		}
		if err == nil {
			raisePriority(slog.New(slog.DiscardHandler))
			attr, err = unix.SchedGetAttr(0, 0)
		}
		failure <- err
	}()
	if err := <-failure; err != nil {
		t.Fatal(err)
	}
	return attr
}

func TestOnlyCPUIsNotTakenInRealTime(t *testing.T) {
	if attr := raisedOn(t, 1); attr.Policy != unix.SCHED_NORMAL || attr.Nice != wantedNice {
		t.Errorf("the thread has policy %d and nice value %d", attr.Policy, attr.Nice)
	}
}

func TestRealTimeBesideAnotherCPU(t *testing.T) {
	if attr := raisedOn(t, 2); attr.Policy != unix.SCHED_FIFO {
		t.Errorf("the thread has policy %d", attr.Policy)
	}
}
