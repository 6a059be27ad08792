package uring_test

import (
	"log/slog"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
)

// threadNice returns the calling thread's nice value.
func threadNice() int {
	inverted, _ := unix.Getpriority(unix.PRIO_PROCESS, 0) // fails only for another thread
	return 20 - inverted
}

// A ring's thread is raised, or the log says why not. Threads that the runtime starts for a ring's
// goroutines are never raised: they would go on to run anything.
func TestPriority(t *testing.T) {
	var log strings.Builder
	usual := threadNice()
	e := uringtest.Open(t, uring.Options{Priority: 1, Log: slog.New(slog.NewTextHandler(&log, nil))})
	want := max(usual-1, -20)
	if strings.Contains(log.String(), "priority not raised") {
		want = usual
	}
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	var locked, ended sync.WaitGroup
	locked.Add(len(threads)) // more than are idle
	onRing(t, e, func(*uring.Ring) {
		if got := threadNice(); got != want {
			t.Errorf("the ring has nice %d, want %d", got, want)
		}
		for range threads {
			ended.Go(func() {
				runtime.LockOSThread() // never unlocked, so the thread ends
				if got := threadNice(); got != usual {
					t.Errorf("another thread has nice %d, want %d", got, usual)
				}
				locked.Done()
				locked.Wait()
			})
		}
	})
	ended.Wait()
}
