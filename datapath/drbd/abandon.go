package drbd

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Abandon gives up the role of primary even if I/O is frozen. It closes the front, disconnects and
// thaws DRBD if I/O is or becomes frozen meanwhile, and demotes. Only the I/O that was already in
// flight reaches the thawed device. It returns nil if the resource is not primary, or not up.
//
// Thawed writes succeed although the peer lacks them. The caller guarantees that no process lives to
// acknowledge them, and that the file system is being shut down.
func (r Resource) Abandon(ctx context.Context) error {
	if s, err := r.State(); err != nil || s.Role != Primary {
		return err
	}
	err := r.closeAndThaw(ctx)
	if err == nil {
		err = r.Demote(ctx)
	}
	if err == nil {
		err = r.thaw(ctx) // a freeze that began just before the demotion outlasts it
	}
	if errors.Is(err, errForeignMinor) {
		return nil
	}
	return err
}

func (r Resource) closeAndThaw(ctx context.Context) error {
	c := r.beginClosing()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		select {
		case <-c.done:
			if c.err != nil {
				return c.err
			}
			return r.thaw(ctx)
		case <-ctx.Done():
			return r.frontError("close", ctx.Err())
		case <-tick.C:
		}
		if c.holdsNewIO() {
			if err := r.thaw(ctx); err != nil {
				return err
			}
		}
	}
}

// thaw disconnects and resumes I/O, if that is frozen.
func (r Resource) thaw(ctx context.Context) error {
	if s, err := r.State(); err != nil || !s.Suspended {
		return err
	}
	if err := r.Disconnect(ctx); err != nil {
		return err
	}
	return r.ResumeIO(ctx)
}

// frontClosing is the switch of a front to its error target.
type frontClosing struct {
	uuid   string
	thread atomic.Int64 // the ID of the thread that activates the table; 0 until that is loaded
	done   chan struct{}
	err    error // valid after done
}

// closings maps a Resource to its frontClosing, while that runs.
var closings sync.Map

// beginClosing starts to close the front, or returns the closing that is under way.
func (r Resource) beginClosing() *frontClosing {
	stored, running := closings.LoadOrStore(r, &frontClosing{uuid: r.FrontWWID(), done: make(chan struct{})})
	c, _ := stored.(*frontClosing)
	if !running {
		go func() {
			c.err = r.frontError("close", c.run())
			closings.Delete(r)
			close(c.done)
		}()
	}
	return c
}

func (c *frontClosing) run() error {
	m, err := readMapping(c.uuid)
	if isAbsent(err) {
		return nil
	}
	if err != nil || m.is(closedTarget) || m.target == "" {
		return err
	}
	if err := loadTable(c.uuid, m.sectors, closedTarget, ""); err != nil {
		return err
	}
	// A signal, such as the SIGCHLD of drbdsetup, would end the kernel's wait for the I/O in flight,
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
	err = activateTable(c.uuid)
	c.thread.Store(0)
	return errors.Join(err, unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil))
}

// holdsNewIO reports whether device-mapper has begun to hold new I/O back. It has no flag for that.
// But it first takes the loaded table, and does not sleep between that and the start of the hold.
func (c *frontClosing) holdsNewIO() bool {
	thread := c.thread.Load()
	if thread == 0 {
		return false
	}
	// Another table may be loaded: the kernel puts back the table of a process that was killed while it swapped.
	if target, err := loadedTarget(c.uuid); err != nil || target == closedTarget {
		return false
	}
	stat := readAttribute(fmt.Sprintf("/proc/self/task/%d/stat", thread))
	state := stat[strings.LastIndexByte(stat, ')')+1:] // proc_pid_stat(5): it follows the name
	return (strings.HasPrefix(state, " S") || strings.HasPrefix(state, " D")) && c.thread.Load() == thread
}
