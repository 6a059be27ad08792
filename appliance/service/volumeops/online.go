package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// OnlineVolume serves POST /v1/volumes/{volume}/online.
func (svc *Service) OnlineVolume(ctx context.Context, name string) (api.Volume, error) {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	defer end()
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return api.Volume{}, err
	}
	if err := svc.recordOffline(ctx, v, false); err != nil {
		return api.Volume{}, operation.APIError(err)
	}
	if att, release := v.Borrow(); att != nil {
		release()
		return svc.describe(ctx, v), operation.APIError(svc.deps.Failover.AwaitCoordinator(ctx, v))
	}
	if err = svc.deps.Failover.BringOnline(ctx, v); err == nil {
		err = svc.deps.Failover.AwaitCoordinator(ctx, v)
	}
	if err != nil {
		return api.Volume{}, operation.APIError(fmt.Errorf("volume %s is not online yet; the node keeps retrying: %w",
			name, err))
	}
	svc.deps.Exports.RetryLUNs(ctx)
	svc.deps.Exports.UpdateAccessStates()
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.online", Volume: name,
		Text: fmt.Sprintf("volume %s is online on node %s again", name, svc.deps.Node)})
	return svc.describe(ctx, v), nil
}

// OfflineVolume serves POST /v1/volumes/{volume}/offline. The setting survives a restart.
func (svc *Service) OfflineVolume(ctx context.Context, name string, force bool) error {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return err
	}
	defer v.ExpectUnmount()()
	unfinished := svc.finishBeforeOffline(ctx, v, force)
	if unfinished != nil && !force {
		return unfinished
	}
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	if v, err = svc.deps.Volumes.ByName(name); err != nil { // it may have been ejected meanwhile
		return err
	}
	if r := v.Record(); r.OfflineOn(svc.deps.Node) {
		return nil
	}
	if err := svc.deps.Holds.CheckNone(ctx, v); err != nil {
		return err
	}
	// The last copy comes first: the other refusal promises that I/O continues through other nodes.
	if err := cmp.Or(svc.checkOtherCopyServes(ctx, v), svc.deps.Exports.CheckNoInitiators(v)); err != nil && !force {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	if err := svc.recordOffline(ctx, v, true); err != nil {
		return operation.APIError(err)
	}
	reason := volumes.ReasonTakenOffline(name)
	if err := errors.Join(svc.deps.Exports.DetachVolume(ctx, v, reason), svc.deps.Failover.TakeOffline(ctx, v, reason)); err != nil {
		err = errors.Join(err, svc.recordOffline(ctx, v, false))
		svc.deps.Exports.RetryLUNs(ctx)
		return operation.APIError(err)
	}
	v.SetAttachment(nil, reason) // replaces the reason if it was offline already
	svc.deps.Exports.UpdateAccessStates()
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.offline", Volume: name,
		Text: fmt.Sprintf("volume %s was taken offline on node %s", name, svc.deps.Node)})
	if unfinished != nil {
		svc.deps.Events.Record(ctx, records.Event{Kind: "snapshot.unfinished", Volume: name, Text: fmt.Sprintf(
			"volume %s has unfinished snapshots, which are left to its next coordinator; do not change it by hand: %v",
			name, unfinished)})
	}
	return nil
}

// recordOffline records in the cluster database whether v is to stay offline on this node.
func (svc *Service) recordOffline(ctx context.Context, v *volumes.Volume, off bool) error {
	if r := v.Record(); r.OfflineOn(svc.deps.Node) == off {
		return nil
	}
	record, err := svc.deps.DB.UpdateVolume(ctx, v.ID, func(r *records.Volume) error { r.SetOffline(svc.deps.Node, off); return nil })
	if err != nil {
		return err
	}
	v.SetRecord(record)
	return nil
}

// followInterval is how often FollowVolume polls. A poll only reads memory.
const followInterval = 250 * time.Millisecond

// FollowVolume calls fn at once and at each change, until a line with End or until ctx or the node ends.
func (svc *Service) FollowVolume(ctx context.Context, name string, fn func(api.VolumeLine) error) error {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return err
	}
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	var reported api.VolumeLine
	for {
		now, known := svc.summary(v, name)
		if known && now != reported {
			if reported = now; fn(now) != nil {
				return nil // the client has disconnected
			}
		}
		if reported.End != "" {
			return nil
		}
		select {
		case <-tick.C:
		case <-svc.deps.Shutdown.Begun():
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// summary returns the state on this node of v, which the caller looked up as name. The state is not
// known while v is being attached or detached.
func (svc *Service) summary(v *volumes.Volume, name string) (_ api.VolumeLine, known bool) {
	out := api.VolumeLine{Volume: name, Node: svc.deps.Node, State: api.StateAbsent}
	r := v.Record()
	switch {
	case svc.deps.Volumes.ByID(v.ID) != v:
		out.End = "it was ejected"
	case r.Name != name:
		out.End = "it is volume " + r.Name + " now"
	case r.OfflineOn(svc.deps.Node):
		out.End = volumes.ReasonTakenOffline(name)
	}
	if out.End != "" {
		return out, true
	}
	known = v.TryInspect(func(att *volumes.Attachment, reason string) {
		if att == nil {
			out.Reason = reason
			return
		}
		state, why := att.State()
		out.State, out.Reason = state, why.ReasonText()
		out.Coordinator, out.Epoch = svc.deps.Failover.CoordinatorName(v), att.IO.Status().Epoch
	})
	return out, known
}

// Summaries returns the state of every volume on this node, sorted by name. A volume that is being
// attached or detached counts as absent.
func (svc *Service) Summaries() []api.VolumeLine {
	var out []api.VolumeLine
	for _, v := range svc.deps.Volumes.All() {
		l, _ := svc.summary(v, v.Name())
		out = append(out, l)
	}
	return out
}
