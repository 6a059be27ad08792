package volume

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// ErrStalled means that a snapshot cannot be finished for now. The coordinator goes on trying.
var ErrStalled = fmt.Errorf("cannot be finished: %w", unix.EAGAIN)

// finishPoll is how often AwaitSnapshots looks at its own snapshots while others are unfinished too.
const finishPoll = time.Second

// UnfinishedSnapshots describes the images of unfinished snapshots that match.
func (v *Volume) UnfinishedSnapshots(
	ctx context.Context, match func(protocol.Snapshot) bool,
) (all []protocol.Snapshot, err error) {
	v.countMetadata(0)
	err = v.call(ctx, func(ctx context.Context, t *term, _ bool) error {
		all, err = t.c.UnfinishedSnapshots(ctx)
		return err
	})
	return slices.DeleteFunc(all, func(s protocol.Snapshot) bool { return !match(s) }), err
}

// AwaitSnapshots waits until the images of snapshots that match are finished or deleted, whichever
// node coordinates meanwhile. It returns ErrStalled if only stalled ones are left and another try fails.
func (v *Volume) AwaitSnapshots(ctx context.Context, match func(protocol.Snapshot) bool) error {
	for failed := false; ; failed = v.finishSnapshots(ctx) != nil {
		all, err := v.UnfinishedSnapshots(ctx, match)
		if err != nil || len(all) == 0 {
			return err
		}
		if failed && !slices.ContainsFunc(all, func(s protocol.Snapshot) bool { return s.Stalled == "" }) {
			return &stallError{all[0]}
		}
		if failed { // at another snapshot
			_ = clock.Sleep(ctx, finishPoll)
		}
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("snapshot %s of image %s is not finished yet: %w", all[0].Name, all[0].Path, err)
		}
	}
}

// finishSnapshots waits for all unfinished snapshots, for finishPoll at most. The end of that is no error.
func (v *Volume) finishSnapshots(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, finishPoll)
	defer cancel()
	err := v.call(ctx, func(ctx context.Context, t *term, _ bool) error { return t.c.AwaitSnapshots(ctx) })
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// stallError is ErrStalled for one image of a snapshot.
type stallError struct{ of protocol.Snapshot }

// Error gives the coordinator's reason.
func (e *stallError) Error() string {
	return fmt.Sprintf("snapshot %s cannot be finished: %s", e.of.Name, e.of.Stalled)
}

// Unwrap returns ErrStalled.
func (e *stallError) Unwrap() error { return ErrStalled }
