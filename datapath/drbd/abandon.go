package drbd

import (
	"context"
	"errors"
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
	if err := r.volumeFront().Close(ctx, func() error { return r.thaw(ctx) }); err != nil {
		return err
	}
	return r.thaw(ctx)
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
