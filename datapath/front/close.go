package front

import (
	"context"
	"errors"
	"runtime"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/mapper"
)

// Close makes the front fail all I/O, and lets go of the backend. It waits for the I/O in flight, and returns nil if
// there is no front. If ctx ends first, the closing goes on, and a later call joins it.
func (f Front) Close(ctx context.Context) error {
	c := f.beginClosing()
	select {
	case <-c.done:
		return f.failed("close", c.err)
	case <-ctx.Done():
		return f.failed("close", ctx.Err())
	}
}

// closing is the switch of a front to its error target.
type closing struct {
	done chan struct{}
	err  error // valid after done
}

// closings maps a Front to its closing, while that runs.
var closings sync.Map

func (f Front) closing() bool {
	_, running := closings.Load(f)
	return running
}

// beginClosing starts to close the front, or returns the closing that is under way.
func (f Front) beginClosing() *closing {
	stored, running := closings.LoadOrStore(f, &closing{done: make(chan struct{})})
	c, _ := stored.(*closing)
	if !running {
		go func() {
			c.err = f.switchToError()
			closings.Delete(f)
			close(c.done)
		}()
	}
	return c
}

func (f Front) switchToError() error {
	d := f.device()
	s, err := d.Status()
	if mapper.IsAbsent(err) {
		return nil
	}
	if err != nil || s.Is(closedTarget) || s.Target == "" {
		return err
	}
	if err := d.Load(mapper.Table{Sectors: s.Sectors, Target: closedTarget}); err != nil {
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
	err = d.Activate()
	return errors.Join(err, unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil))
}
