package snapshot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// Group asks for one snapshot of several images.
type Group struct {
	Name    string
	Paths   []string
	Hooked  []string // the paths whose hooks run
	NoHooks bool
}

// TakenGroup is the outcome of TakeGroup, even of a failed call.
type TakenGroup struct {
	Hold     time.Duration // of the hosts' I/O
	Hooks    int           // that ran
	Warnings []string
	MayExist bool // the call may have left a snapshot
}

// TakeGroup takes a snapshot between the before and after steps of its images' hooks, which run in parallel. It
// fails if a before step fails. It also fails, and deletes the snapshot, if a hook did not keep its application paused
// until the instant. A failed after step is only a warning.
func (svc *HookService) TakeGroup(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment, g Group,
) (out TakenGroup, err error) {
	take := func(atInstant func()) (err error) {
		out.Hold, err = att.IO.SnapshotReporting(ctx, g.Name, g.Paths, atInstant)
		out.MayExist = !errors.Is(err, coordinator.ErrExists) // another caller's snapshot
		return err
	}
	if g.NoHooks {
		err = take(nil)
		return out, err
	}
	undo := func() error { return att.IO.DeleteSnapshot(context.WithoutCancel(ctx), g.Name, "") }
	sh := &snapshotHooks{svc: svc, v: v, snapshot: g.Name}
	if err := sh.load(ctx, g.Hooked); err != nil {
		return out, err
	}
	if len(sh.hooks) > 0 { // or one snapshot would resume an application under another
		limited, cancel := context.WithTimeout(ctx, hookQueueLimit)
		defer cancel()
		unlock, err := svc.deps.DB.LockHooks(limited, v.ID)
		if err != nil {
			return out, err
		}
		defer unlock()
	}
	if err = sh.begin(ctx); err == nil {
		err = sh.takeAndThaw(ctx, take)
	}
	sh.finish(ctx, err == nil, func(*imageHook) bool { return true })
	for _, w := range append(slices.Clone(sh.warnings), errorLines(sh.late)...) {
		svc.deps.Events.Record(ctx, records.Event{Kind: "snapshot.hook", Volume: v.Name(),
			Text: fmt.Sprintf("snapshot %s: %s", g.Name, w)})
	}
	switch {
	case errors.Is(err, protocol.ErrInstantLost):
		err = errors.Join(api.Errorf(api.Busy, "%v: the guests were no longer frozen", err).WithHint("try again"), undo())
	case err == nil && sh.late != nil:
		err = api.Errorf(api.Failed, "%v", sh.late).
			WithHint("give the hook more time: lunarctl image hook IMAGE --limit D …")
		if stays := undo(); stays != nil {
			err = errors.Join(err, stays)
		} else {
			err = sh.blame(err)
		}
	}
	out.Hooks, out.Warnings = len(sh.hooks), sh.warnings
	return out, err
}
