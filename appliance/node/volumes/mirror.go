package volumes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

const (
	// promotedProbeLimit bounds the wait for the first successful probe after a promotion.
	promotedProbeLimit = 10 * time.Second
	promotedProbePoll  = 5 * time.Millisecond
	// noCopyGrace is how long calls wait for a mirror that no node can coordinate. Copies that start together need
	// about that long to meet.
	noCopyGrace = 5 * time.Second
)

// attachMirror is Attach for a mirrored volume.
func (attacher *Attacher) attachMirror(ctx context.Context, r records.Volume) (*Attachment, error) {
	keeper, err := attacher.deps.Mirrors.Open(ctx, &r)
	if err != nil {
		return nil, err
	}
	dev, err := keeper.OpenFront()
	if err != nil {
		return nil, errors.Join(err, keeper.Close(ctx))
	}
	att, err := attacher.attachDevice(ctx, r, dev, false)
	if err != nil {
		return nil, errors.Join(err, dev.Close(), keeper.Close(ctx))
	}
	att.Mirror = keeper
	att.awaitFirstProbe(ctx)
	return att, nil
}

func (attacher *Attacher) mirrorHooks(v *Volume, att *Attachment, hooks WatchHooks) mirror.Hooks {
	return mirror.Hooks{
		Name: v.Name, Changed: hooks.PathChanged, ReadFromCopy: att.IO.ReadFromCopy,
		Mounted: func() bool { return v.MountedBy.Load() != 0 },
		VisitUsers: func(ctx context.Context, ranges layout.Ranges, visit func(coordinator.Use)) error {
			c := hooks.Coordinator()
			if c == nil {
				return mirror.ErrNotMounted
			}
			return c.Maintenance.VisitUsers(ctx, ranges, visit)
		},
		WhileIdle: func(ctx context.Context, do func() error) error {
			return attacher.WhileIdle(ctx, v, att, func() error {
				defer att.IO.Reprobe()
				return do()
			})
		},
	}
}

// Promote starts the array of a mirrored volume, and waits until it reads the volume's file system there. For other
// volumes it does nothing.
func (att *Attachment) Promote(ctx context.Context, t *elections.Term) error {
	if att.Mirror == nil {
		return nil
	}
	// The layouts that this node holds do not fit a stale copy that an administrator has forced online.
	if err := att.IO.ReleaseDevice(ctx); err != nil {
		return err
	}
	if err := att.Mirror.Promote(ctx, t); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, promotedProbeLimit)
	defer cancel()
	for att.IO.Reprobe(); att.IO.Disk() != volume.DiskWorking; {
		if alarm := att.lun.alarm(); alarm != nil {
			return errors.New(*alarm)
		}
		if err := clock.Sleep(ctx, promotedProbePoll); err != nil {
			return fmt.Errorf("this node cannot read its copy of the mirror: %w", err)
		}
	}
	return nil
}

// followMirrorSize is Rescan for a mirrored volume.
func (v *Volume) followMirrorSize(ctx context.Context) (int64, error) {
	att, release := v.Borrow()
	defer release()
	if att == nil {
		return 0, nil
	}
	if err := att.Mirror.FollowSize(ctx); err != nil {
		return 0, err
	}
	return att.Device.Size()
}

// CopyStatus returns the status of this node's copy of a mirrored volume, or nil if there is none.
func (att *Attachment) CopyStatus() *elections.CopyStatus {
	if att.Mirror == nil {
		return nil
	}
	return att.Mirror.Status()
}

// judge returns the verdict on the facts. Only the coordinator of a mirrored volume has a path, so a vacancy is no
// array pause. Its rules are not needed either, since no write outlasts a change of the coordinator.
func (w *outageWatcher) judge(at time.Duration, f outageFacts) outageVerdict {
	if w.att.Mirror == nil {
		return w.tracker.step(at, f)
	}
	f.othersReach = true
	verdict := w.tracker.step(at, f)
	view := w.last.view
	w.noCopy.update(at, view != nil && view.Assignments[w.v.ID].Coordinator == nil && len(view.Rank(w.v.ID)) == 0)
	verdict.unreachable = w.noCopy.lasted(noCopyGrace)
	verdict.failCalls = f.exiting && verdict.unreachable
	return verdict
}

// causeNames returns the names of the causes in reason. On a mirrored volume, the lack of a path is no fault. It
// explains a redirection, but not why I/O has stopped.
func (att *Attachment) causeNames(state volume.State, reason volume.Reason) []string {
	names := slices.Clone(reason.Names())
	switch i := slices.Index(names, string(api.CauseNoDiskConnectivity)); {
	case i < 0 || att.Mirror == nil:
	case api.State(state) == api.Redirected:
		names[i] = string(api.CauseMirror)
	case len(names) == 1:
		names[i] = string(api.CauseMirrorUnserved)
	default:
		names = slices.Delete(names, i, i+1)
	}
	return names
}
