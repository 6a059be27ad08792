package volumeops

import (
	"context"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/internal/clock"
)

// allNodesLimit bounds the wait for all nodes to apply a change of redirection.
const allNodesLimit = 15 * time.Second

// RedirectVolume serves POST /v1/volumes/{volume}/redirect. The setting survives a restart. With AllNodes it waits
// until every node that serves the volume has applied it.
func (svc *Service) RedirectVolume(ctx context.Context, name string, r api.RedirectVolume) error {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return err
	}
	if err := svc.setRedirected(ctx, v, r); err != nil {
		return operation.APIError(err)
	}
	who := map[bool]string{true: "all nodes", false: "node " + svc.deps.Node}[r.AllNodes]
	how := map[bool]string{true: "redirected", false: "direct"}[r.On]
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.redirect", Volume: name,
		Text: fmt.Sprintf("volume %s: I/O of %s is %s by the user's request", name, who, how)})
	if !r.AllNodes {
		return nil
	}
	return svc.awaitRedirected(ctx, v, r.On)
}

// setRedirected records the setting and applies it on this node.
func (svc *Service) setRedirected(ctx context.Context, v *volumes.Volume, r api.RedirectVolume) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	record, err := svc.deps.DB.UpdateVolume(ctx, v.ID, func(record *records.Volume) error {
		switch {
		case r.AllNodes:
			record.SetRedirectedOnAll(r.On)
		case record.RedirectedOnAll() && !r.On:
			return api.Errorf(api.Refused, "volume %s is redirected on all nodes", record.Name).
				WithHint("`lunarctl volume redirect %s off --all-nodes` ends that", record.Name)
		}
		record.SetRedirected(svc.deps.Node, r.On)
		return nil
	})
	if err != nil {
		return err
	}
	defer svc.deps.Exports.UpdateAccessStates()
	return svc.deps.Reconciler.UpdateVolume(ctx, v, record)
}

func (svc *Service) awaitRedirected(ctx context.Context, v *volumes.Volume, on bool) error {
	behind := func(row api.VolumeNode) bool {
		serves := row.State == api.Direct || row.State == api.Redirected
		return serves && row.HasCause(api.CauseUserRequest) != on
	}
	for end := time.Now().Add(allNodesLimit); ; {
		rows := svc.NodeStates(ctx, v)
		i := slices.IndexFunc(rows, behind)
		if i < 0 {
			return ctx.Err()
		}
		if time.Now().After(end) || clock.Sleep(ctx, lease.NodePoll) != nil {
			return api.Errorf(api.Busy, "the change is recorded, but node %s has not applied it yet", rows[i].Node).
				WithHint("`lunarctl volume show %s` shows each node", v.Name())
		}
	}
}
