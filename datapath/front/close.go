package front

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/mapper"
)

// Close makes the front fail all I/O, and lets go of the backend. It returns nil if there is no front. If ctx ends
// first, the closing goes on, and a later call joins it.
//
// Closing waits for the I/O in flight, which a stalled backend would never end. So Close calls release again and again
// while it waits, and gives up if that fails. The calls begin only when new I/O is being held back: whatever release
// does to the backend, only the I/O that was already in flight can reach it.
func (f Front) Close(ctx context.Context, release func() error) error {
	c := f.beginClosing()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		select {
		case <-c.done:
			return f.failed("close", c.err)
		case <-ctx.Done():
			return f.failed("close", ctx.Err())
		case <-tick.C:
		}
		if c.holdsNewIO() {
			if err := release(); err != nil {
				return err
			}
		}
	}
}

// closing is the switch of a front to its error target.
type closing struct {
	device mapper.Device
	thread atomic.Int64 // the ID of the thread that activates the table; 0 until that is loaded
	done   chan struct{}
	err    error // valid after done
}

// closings maps a Front to its closing, while that runs.
var closings sync.Map

func (f Front) closing() bool {
	_, running := closings.Load(f)
	return running
}

// beginClosing starts to close the front, or returns the closing that is under way.
func (f Front) beginClosing() *closing {
	stored, running := closings.LoadOrStore(f, &closing{device: f.device(), done: make(chan struct{})})
	c, _ := stored.(*closing)
	if !running {
		go func() {
			c.err = c.run()
			closings.Delete(f)
			close(c.done)
		}()
	}
	return c
}

func (c *closing) run() error {
	s, err := c.device.Status()
	if mapper.IsAbsent(err) {
		return nil
	}
	if err != nil || s.Is(closedTarget) || s.Target == "" {
		return err
	}
	if err := c.device.Load(mapper.Table{Sectors: s.Sectors, Target: closedTarget}); err != nil {
		return err
	}
	// A signal, such as the SIGCHLD of a program, would end the kernel's wait for the I/O in flight,
	// and release the I/O that was held back to the old table.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var all, before unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	if err := unix.PthreadSigmask(unix.SIG_SETMASK, &all, &before); err != nil {
		return err
	}
	c.thread.Store(int64(unix.Gettid()))
	err = c.device.Activate()
	c.thread.Store(0)
	return errors.Join(err, unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil))
}

// holdsNewIO reports whether device-mapper has begun to hold new I/O back. It has no flag for that.
// But it first takes the loaded table, and does not sleep between that and the start of the hold.
func (c *closing) holdsNewIO() bool {
	thread := c.thread.Load()
	if thread == 0 {
		return false
	}
	// Another table may be loaded: the kernel puts back the table of a process that was killed while it swapped.
	if target, err := c.device.LoadedTarget(); err != nil || target == closedTarget {
		return false
	}
	content, _ := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/stat", thread))
	stat := string(content)
	state := stat[strings.LastIndexByte(stat, ')')+1:] // proc_pid_stat(5): it follows the name
	return (strings.HasPrefix(state, " S") || strings.HasPrefix(state, " D")) && c.thread.Load() == thread
}
