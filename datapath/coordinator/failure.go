package coordinator

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// pathErrnos mean that the device or the file system has failed, not just one call.
var pathErrnos = []error{unix.EIO, unix.EROFS, unix.ENXIO, unix.ENODEV, unix.ENOLINK,
	unix.EREMOTEIO, unix.EBADE, unix.ETIMEDOUT, unix.ESHUTDOWN}

// exit ends a call and fails the term if its error is fatal. Once the term has failed, it turns any
// error into ErrStaleEpoch, so that the call is repeated in the next term.
func (c *Coordinator) exit(err *error) {
	defer c.term.calls.Done()
	if *err == nil || c.opts.Failed == nil {
		return
	}
	if c.isFatal(*err) {
		c.fail(*err)
	}
	if c.failed.Load() && !errors.Is(*err, ErrStaleEpoch) {
		// hides the errno
		*err = fmt.Errorf("%w: the volume failed here: %s", ErrStaleEpoch, (*err).Error())
	}
}

// isFatal reports whether err means that this node cannot continue with the volume.
func (c *Coordinator) isFatal(err error) bool {
	if c.failed.Load() || errors.Is(err, ErrRecall) || errors.Is(err, ErrClosed) || errors.Is(err, ErrReadOnly) || isContext(err) {
		return false
	}
	for _, errno := range pathErrnos {
		if errors.Is(err, errno) {
			return !filesystem.IsReadError(err) || c.probe() != nil
		}
	}
	// ext4 has many errors for metadata beyond the end of the device, such as ENOMEM and ENOSPC.
	size, err := c.dev.Size()
	return err == nil && size < c.fs.Size()
}

func isContext(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// probe checks that the device and the file system respond.
func (c *Coordinator) probe() error {
	if c.down.Load() {
		return fmt.Errorf("shut down: %w", unix.EIO)
	}
	return c.fs.Probe()
}

// fail ends the term, once. Nothing more reaches the device, and waiting calls fail.
func (c *Coordinator) fail(err error) {
	if !c.failed.CompareAndSwap(false, true) {
		return
	}
	c.term.end()
	c.opts.Log.Error("volume failed", "device", c.dev.Path, "epoch", c.opts.Epoch, "err", err, "shutdown", c.Shutdown())
	c.opts.Failed(err)
}
