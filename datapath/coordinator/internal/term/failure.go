package term

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Errors of calls. Each wraps the errno that it stands for.
var (
	ErrReadOnly   = filesystem.NewSentinel("a snapshot cannot be written", unix.EROFS)
	ErrStaleEpoch = fmt.Errorf("not of this coordinator's term: %w: %w", protocol.ErrStale, unix.ESTALE)
	ErrRecall     = filesystem.NewSentinel("a layout could not be recalled", unix.EBUSY)
	ErrClosed     = filesystem.NewSentinel("the volume is closed", unix.ESHUTDOWN)
)

// pathErrnos mean that the device or the file system has failed, not just one call.
var pathErrnos = []error{unix.EIO, unix.EROFS, unix.ENXIO, unix.ENODEV, unix.ENOLINK,
	unix.EREMOTEIO, unix.EBADE, unix.ETIMEDOUT, unix.ESHUTDOWN}

// Exit ends a call and fails the term if its error is fatal. Once the term has failed, it turns any
// error into ErrStaleEpoch, so that the call is repeated in the next term.
func (t *Term) Exit(err *error) {
	defer t.calls.Done()
	if *err == nil {
		return
	}
	t.FailIfFatal(*err)
	if t.failed.Load() && !errors.Is(*err, ErrStaleEpoch) {
		// hides the errno
		*err = fmt.Errorf("%w: the volume failed here: %s", ErrStaleEpoch, (*err).Error())
	}
}

// IsFatal reports whether err means that this node cannot continue with the volume.
func (t *Term) IsFatal(err error) bool {
	if t.failed.Load() || errors.Is(err, ErrRecall) || errors.Is(err, ErrClosed) ||
		errors.Is(err, ErrReadOnly) || isContext(err) {
		return false
	}
	for _, errno := range pathErrnos {
		if errors.Is(err, errno) {
			return !filesystem.IsReadError(err) || t.Probe() != nil
		}
	}
	// ext4 has many errors for metadata beyond the end of the device, such as ENOMEM and ENOSPC.
	size, err := t.dev.Size()
	return err == nil && size < t.fs.Size()
}

func isContext(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// Probe checks that the device and the file system respond.
func (t *Term) Probe() error {
	if t.down.Load() {
		return fmt.Errorf("shut down: %w", unix.EIO)
	}
	return t.fs.Probe()
}

// fail ends the term, once. Nothing more reaches the device, and waiting calls fail.
func (t *Term) fail(err error) {
	if !t.failed.CompareAndSwap(false, true) {
		return
	}
	t.End()
	t.opts.Log.Error("volume failed", "device", t.dev.Path, "epoch", t.opts.Epoch, "err", err, "shutdown", t.Shutdown())
	t.opts.Failed(err)
}

// FailIfFatal fails the term if err is fatal and Options.Failed is set, and reports whether it has.
func (t *Term) FailIfFatal(err error) bool {
	fatal := t.opts.Failed != nil && t.IsFatal(err)
	if fatal {
		t.fail(err)
	}
	return fatal
}

// FailSuperseded ends the term because a holder knows a later one.
func (t *Term) FailSuperseded(err error) {
	if t.opts.Failed != nil {
		t.fail(fmt.Errorf("another coordinator has taken over: %w", err))
	}
}

// Shutdown ends the file system at once, as a power failure would: nothing more reaches the device,
// not even the log. Later calls that need I/O fail; Close still has to be called.
func (t *Term) Shutdown() error {
	t.down.Store(true)
	return t.fs.Shutdown()
}

// Abort is Shutdown for a coordinator that may be deposed while its process lives on. It also ends the term, so that
// calls which need no I/O are refused too, and wait for the next coordinator.
func (t *Term) Abort() error {
	defer t.End()
	return t.Shutdown()
}

// RecordShutdown notes that the file system has shut itself down.
func (t *Term) RecordShutdown() { t.down.Store(true) }

// IsDown reports whether the file system was shut down.
func (t *Term) IsDown() bool { return t.down.Load() }
