package backup

import (
	"context"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// snapshotRoute is how a backup on any node reaches the coordinator.
var snapshotRoute = peers.Route[snapshotCall, snapshotAnswer]{
	Path: "/node/v1/backup-snapshots", MaxResponse: 1 << 30,
	Takeover: time.Minute, Repeatable: true, RepeatIf: snapshotCall.isWorthRepeating,
}

// snapshotCallTime bounds the time in which a snapshotCall makes no progress.
const snapshotCallTime = 5 * time.Minute

// snapshotRef names an image of a snapshot. Paths need not be UTF-8, which JSON's strings are.
type snapshotRef struct {
	Name string
	Path []byte
	ID   protocol.ImageID
}

func refOf(s protocol.Snapshot) snapshotRef { return snapshotRef{s.Name, []byte(s.Path), s.ID} }

func (r snapshotRef) snapshot() protocol.Snapshot {
	return protocol.Snapshot{Name: r.Name, Path: string(r.Path), ID: r.ID}
}

// snapshotCall asks for Coordinator.MapAroundChanges, with CopyTo for CopySnapshot, or with Sample for
// SampleSnapshot. All can be repeated.
type snapshotCall struct {
	VolumeID    string
	Image, Base snapshotRef
	CopyTo      string
	DataUnit    int64 `json:",omitempty"`
	Sample      bool  `json:",omitempty"`
}

// snapshotAnswer is the result of a snapshotCall.
type snapshotAnswer struct {
	coordinator.SnapshotMap
	Sample layout.Sample `json:",omitzero"`
}

// files returns the files whose progress is that of the call, or nil for the copy of a whole snapshot.
func (call snapshotCall) files() []protocol.ImageID {
	if call.CopyTo != "" {
		return nil
	}
	return []protocol.ImageID{call.Image.ID, call.Base.ID}
}

// isWorthRepeating includes api.Failed, which the end of a term can cause. A sample is only a hint, and is not worth
// that wait.
func (call snapshotCall) isWorthRepeating(err error) bool {
	code := api.CodeOf(err)
	return code == api.Unavailable || code == api.Failed && !call.Sample && !errors.Is(err, peers.ErrResponseTooLarge)
}

// awaitFinished waits for those of the images that were listed as unfinished. A snapshotCall would wait for
// them too, but fails with api.Full if one stalls, which a run would take for a full destination.
func (b *activeBackup) awaitFinished(ctx context.Context, images ...protocol.Snapshot) error {
	unfinished := map[protocol.ImageID]bool{}
	for _, s := range images {
		if s.Unfinished {
			unfinished[s.ID] = true
		}
	}
	if len(unfinished) == 0 {
		return nil
	}
	return b.withAttachment(func(att *volumes.Attachment) error {
		return att.IO.AwaitSnapshots(ctx, func(s protocol.Snapshot) bool { return unfinished[s.ID] })
	})
}

// callCoordinator runs call on the volume's coordinator, and follows it if it moves.
func (svc *Service) callCoordinator(
	ctx context.Context, v *volumes.Volume, call snapshotCall,
) (out snapshotAnswer, err error) {
	ctx, cancel := v.WithProgressLimit(ctx, snapshotCallTime, call.files()...)
	defer cancel()
	call.VolumeID = v.ID
	out, err = snapshotRoute.OnCoordinator(ctx, svc.deps.Peers, svc.deps.Failover.Locator(v), call)
	if failed, ok := errors.AsType[*peers.NoAnswerError](err); ok && errors.Is(err, peers.ErrResponseTooLarge) {
		return out, api.Errorf(api.Refused, "%v for a backup on this node", coordinator.ErrTooManyRanges).
			WithHint("run the backup on the volume's coordinator, node %s", failed.Node)
	}
	if api.CodeOf(err) == api.Busy {
		err = coordinatorBusyError{err}
	}
	return out, err
}

// coordinatorBusyError means that the coordinator cannot serve a call now, as while other work has its node's memory.
// The code alone does not tell: a base that cannot be finished has api.Busy too.
type coordinatorBusyError struct{ error }

// Unwrap returns the coordinator's error.
func (e coordinatorBusyError) Unwrap() error { return e.error }

func isCoordinatorBusy(err error) bool { return errors.As(err, new(coordinatorBusyError)) }

func (svc *Service) serveSnapshotCall(ctx context.Context, call snapshotCall) (out snapshotAnswer, err error) {
	c := svc.deps.Failover.LocalParts(svc.deps.Volumes.ByID(call.VolumeID))
	switch {
	case c == nil:
		err = api.Errorf(api.Unavailable, "node %s does not coordinate volume %s", svc.deps.Node, svc.deps.Volumes.NameOf(call.VolumeID)).
			WithHint("check the state of the nodes with `lunarctl volume show VOLUME`, then try again")
	case call.Sample:
		out.Sample, err = c.Comparer.SampleSnapshot(ctx, call.Image.snapshot())
	case call.CopyTo == "":
		out.SnapshotMap, err = mapSnapshot(ctx, c.Comparer, call)
	default:
		err = c.Snapshots.CopySnapshot(ctx, protocol.Meta{Key: protocol.NewKey(), Epoch: c.Volume.Epoch()},
			call.Image.Name, call.CopyTo)
		if errors.Is(err, coordinator.ErrExists) { // the name is random: an earlier try made it
			err = nil
		}
	}
	return out, err
}

// mapSnapshot refuses a comparison that meets a read error twice, so that the caller does not wait for it to pass, and
// tries without the base.
func mapSnapshot(
	ctx context.Context, c coordinator.Comparer, call snapshotCall,
) (m coordinator.SnapshotMap, err error) {
	for range 2 {
		m, err = c.MapAroundChanges(ctx, call.Image.snapshot(), call.Base.snapshot(), call.DataUnit)
		if call.Base.Name == "" || !filesystem.IsReadError(err) || ctx.Err() != nil ||
			errors.Is(err, coordinator.ErrStaleEpoch) {
			return m, err
		}
	}
	return m, api.Errorf(api.Refused, "%v", err)
}
