package backup

import (
	"context"
	"errors"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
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
		refusal := api.Errorf(api.Refused, "%v for a backup on this node", coordinator.ErrTooManyRanges).
			WithHint("run the backup on the volume's coordinator, node %s", failed.Node)
		if call.Base.Name != "" {
			refusal.Reason = api.UnusableBase // the map without it may be smaller
		}
		return out, refusal
	}
	// Until 0.10: a 0.8 coordinator gives no reason.
	if call.Base.Name != "" && mayConcernBase(ctx, err) && svc.deps.Peers.Require(ctx, api.FeatureBaseErrors) != nil {
		return out, unusableBaseError(err)
	}
	return out, err
}

// mayConcernBase reports whether a coordinator that gives no reason may have failed because of the base. It sends
// api.Failed for corrupt metadata and for the end of its term, but the route waits for the next term in that case.
func mayConcernBase(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() != nil || errors.As(err, new(*peers.NoAnswerError)) {
		return false
	}
	return slices.Contains([]api.Code{api.Refused, api.NotFound, api.Invalid, api.Full, api.Failed}, api.CodeOf(err))
}

// unusableBaseError has a code for which no release repeats the call, and for which 0.8 drops the base too.
func unusableBaseError(cause error) error {
	return api.Errorf(api.Refused, "%v", cause).WithReason(api.UnusableBase)
}

func (svc *Service) serveSnapshotCall(ctx context.Context, call snapshotCall) (out snapshotAnswer, err error) {
	c := svc.deps.Failover.LocalParts(svc.deps.Volumes.ByID(call.VolumeID))
	switch {
	case c == nil:
		err = api.Errorf(api.Unavailable, "node %s does not coordinate volume %s", svc.deps.Node, svc.deps.Volumes.NameOf(call.VolumeID)).
			WithHint("check the state of the nodes with `lunarctl volume show VOLUME`, then try again")
	case call.Sample:
		out.Sample, err = c.Comparer.SampleSnapshot(ctx, call.Image.snapshot())
	case call.CopyTo == "":
		out.SnapshotMap, err = c.Comparer.MapAroundChanges(ctx,
			call.Image.snapshot(), call.Base.snapshot(), call.DataUnit)
		if errors.Is(err, coordinator.ErrUnusableBase) {
			err = unusableBaseError(err)
		}
	default:
		err = c.Snapshots.CopySnapshot(ctx, protocol.Meta{Key: protocol.NewKey(), Epoch: c.Volume.Epoch()},
			call.Image.Name, call.CopyTo)
		if errors.Is(err, coordinator.ErrExists) { // the name is random: an earlier try made it
			err = nil
		}
	}
	return out, err
}
