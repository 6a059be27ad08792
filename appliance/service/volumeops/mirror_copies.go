package volumeops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/mirror"
	"lunar/appliance/node/mirror/raid"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// mirrorChange is a user's change to the mirror of a volume.
type mirrorChange struct {
	v      *volumes.Volume
	view   *elections.View // read when the change began
	record records.Mirror  // from view
}

// changeMirror calls change, records the text that it returns, and describes the volume once this node sees the change.
func (svc *Service) changeMirror(
	ctx context.Context, name string, change func(*mirrorChange) (event string, err error),
) (api.Volume, error) {
	v, err := svc.deps.Volumes.ByName(name)
	if err != nil {
		return api.Volume{}, err
	}
	view, err := svc.deps.Membership.View(ctx)
	if err != nil {
		return api.Volume{}, operation.APIError(err)
	}
	record, mirrored := view.Mirrors[v.ID]
	if !mirrored {
		return api.Volume{}, api.Errorf(api.Refused, "volume %s is not mirrored", name)
	}
	text, err := change(&mirrorChange{v, view, record})
	if errors.Is(err, store.ErrConflict) {
		err = api.Errorf(api.Busy, "the copies or the coordinator of volume %s have just changed", name).
			WithHint("see `lunarctl volume show %s`, then run the command again", name)
	}
	if err != nil {
		return api.Volume{}, operation.APIError(err)
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "volume.mirror", Volume: name, Text: text})
	out := svc.describe(ctx, v)
	out.Mirror = describeMirror(svc.deps.Membership.LastView(ctx), v.ID)
	return out, nil
}

// copyOn returns a node's copy, or an error for the user.
func (c *mirrorChange) copyOn(node string) (*records.MirrorCopy, error) {
	if found := c.record.Copy(node); found != nil {
		return found, nil
	}
	return nil, api.Errorf(api.NotFound, "volume %s has no copy on node %q", c.v.Name(), node).
		WithHint("`lunarctl volume show %s` lists the copies", c.v.Name())
}

// otherEligible returns another node that could coordinate the volume from its copy, or "". A drained node comes last.
func otherEligible(view *elections.View, volumeID, node string) (other string) {
	for _, candidate := range view.Mirrors[volumeID].Current {
		if candidate != node && view.Eligible(candidate, volumeID) && (other == "" || view.Nodes[other].Draining) {
			other = candidate
		}
	}
	return other
}

// checkConverted refuses a mirror that is still in DRBD's format, or that a server of that format could change.
func (svc *Service) checkConverted(ctx context.Context, v *volumes.Volume, m *records.Mirror) error {
	if err := svc.requireMD(ctx, false); err != nil || m.Format == records.MirrorFormatMD {
		return err
	}
	return api.Errorf(api.Refused, "volume %s has not been converted to the new mirror format yet", v.Name()).
		WithHint("`lunarctl volume show %s` shows what the conversion waits for", v.Name())
}

// checkSourceAvailable refuses to give up a disk's data while no current copy works, since that may be all that is left.
func (c *mirrorChange) checkSourceAvailable() error {
	if otherEligible(c.view, c.v.ID, "") != "" {
		return nil
	}
	return api.Errorf(api.Refused, "no current copy of volume %s is available", c.v.Name()).
		WithHint("bring its node and its disk back; or, if they are lost, choose another copy: "+
			"lunarctl volume mirror use %s NODE", c.v.Name())
}

// RemoveMirrorCopy serves DELETE /v1/volumes/{volume}/mirror/copies/{node}. It moves the volume away from the node
// first, and leaves the disk's data.
func (svc *Service) RemoveMirrorCopy(ctx context.Context, name, node string) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		if err := svc.checkConverted(ctx, c.v, &c.record); err != nil {
			return "", err
		}
		if err := c.checkRemoval(node); err != nil {
			return "", err
		}
		if err := svc.removeCopy(ctx, c, node); err != nil {
			return "", err
		}
		svc.awaitCopyReleased(ctx, c.v.ID, node)
		return fmt.Sprintf("the copy of volume %s on node %s was removed", name, node), nil
	})
}

// checkRemoval refuses to remove a copy that the volume may need, or that is being replaced by one that is not ready.
func (c *mirrorChange) checkRemoval(node string) error {
	if _, err := c.copyOn(node); err != nil {
		return err
	}
	m, name := &c.record, c.v.Name()
	switch {
	case len(m.Copies) == 1:
		return api.Errorf(api.Refused, "node %s has the only copy of volume %s", node, name).
			WithHint("`lunarctl volume eject %s` removes the volume", name)
	case m.IsStale(node):
		if status, published := c.view.Nodes[node].Copies[c.v.ID]; published && !status.Failed {
			return c.checkSourceAvailable()
		}
		return nil
	case m.Replacement.Node == node:
		return api.Errorf(api.Refused, "the disk of node %s is being replaced, and leaves the volume by itself", node).
			WithHint("to remove the node's copy altogether, first run: lunarctl volume mirror cancel-replace %s", name)
	case otherEligible(c.view, c.v.ID, node) == "":
		return api.Errorf(api.Refused, "no other copy of volume %s is known to be current and available", name).
			WithHint("wait for the resync or the node of another copy; or, if the copy on node %s is lost, choose "+
				"another: lunarctl volume mirror use %s NODE", node, name)
	case len(m.Current) == 2 && len(m.Copies) > 2:
		third := m.Copies[slices.IndexFunc(m.Copies, func(c records.MirrorCopy) bool { return m.IsStale(c.Node) })].Node
		return api.Errorf(api.Refused, "volume %s would have only one current copy, because the copy on node %s is "+
			"not current yet", name, third).
			WithHint("wait until `lunarctl volume show %s` calls it current, or remove that copy first", name)
	}
	return nil
}

// removeCopy leaves a current copy to the coordinator, which alone knows that the other copies still work.
func (svc *Service) removeCopy(ctx context.Context, c *mirrorChange, node string) error {
	if c.record.IsStale(node) {
		return svc.deps.DB.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error {
			if m.IsCurrent(node) {
				return store.ErrConflict
			}
			return raid.RemoveStaleCopy(m, node)
		})
	}
	holder := c.view.Assignments[c.v.ID].Coordinator
	if holder == nil {
		return store.ErrConflict // another copy is about to take over
	}
	coordinator := holder.Node
	if coordinator == node {
		coordinator = otherEligible(c.view, c.v.ID, node)
		if _, err := svc.deps.Failover.MoveVolume(ctx, c.v.Name(), coordinator); err != nil {
			return err
		}
	}
	_, err := callOn(ctx, svc, coordinator, removeCopyCall, copyRemoval{c.v.ID, node})
	return err
}

type copyRemoval struct {
	VolumeID string `json:"volumeId"`
	Node     string `json:"node"`
}

// removeCurrentCopy runs on the coordinator. It checks again, because a move may have cost a copy.
func (svc *Service) removeCurrentCopy(ctx context.Context, r copyRemoval) (none struct{}, err error) {
	view, err := svc.deps.Membership.View(ctx)
	if err != nil {
		return none, operation.APIError(err)
	}
	return none, svc.withKeeper(r.VolumeID, func(k *mirror.Keeper) error {
		change := mirrorChange{svc.deps.Volumes.ByID(r.VolumeID), view, view.Mirrors[r.VolumeID]}
		if err := change.checkRemoval(r.Node); err != nil {
			return err
		}
		return k.RemoveCopy(ctx, r.Node)
	})
}

// awaitCopyReleased waits briefly until a node has released its disk, which the next command may reuse.
func (svc *Service) awaitCopyReleased(ctx context.Context, volumeID, node string) {
	_, _ = lease.AwaitView(ctx, svc.deps.Membership.Current().Elections, volumes.CoordinatorLimit,
		func(view *elections.View) bool {
			_, holds := view.Nodes[node].Copies[volumeID]
			return !holds
		})
}

// UseMirrorCopy serves POST /v1/volumes/{volume}/mirror/use.
func (svc *Service) UseMirrorCopy(ctx context.Context, name string, r api.UseMirrorCopy) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		chosen, err := c.copyOn(r.Node)
		if err != nil {
			return "", err
		}
		if holder := c.view.Assignments[c.v.ID].Coordinator; holder != nil || len(c.view.Rank(c.v.ID)) > 0 {
			return "", api.Errorf(api.Refused, "volume %s has a current copy available", name).
				WithHint("`lunarctl volume show %s` shows the copies", name)
		}
		if c.record.IsCurrent(r.Node) && c.record.Format == records.MirrorFormatMD {
			return "", api.Errorf(api.Refused, "the copy of volume %s on node %s is current, and serves the volume as "+
				"soon as its node and its disk work", name, r.Node).WithHint("`lunarctl volume show %s` shows why not", name)
		}
		loss := describeLoss(&c.record, chosen)
		if !r.AcceptLoss {
			return "", api.Errorf(api.Refused, "using the copy of volume %s on node %s may lose data: %s", name, r.Node, loss).
				WithHint("bring the node of a current copy back if you can; otherwise stop the VMs of this volume and " +
					"add --accept-loss. The other copies are then overwritten when their nodes return").
				WithReason(api.NeedsAcceptLoss)
		}
		if _, err := callOn(ctx, svc, r.Node, useCopyCall, c.v.ID); err != nil {
			return "", err
		}
		text := fmt.Sprintf("volume %s was forced online from the copy on node %s: %s", name, r.Node, loss)
		svc.deps.Events.Record(ctx, records.Event{Kind: "volume.mirror", Volume: name, Text: text})
		if err := svc.awaitCandidate(ctx, c.v); err != nil {
			return "", svc.explainNoCopy(c.v, err)
		}
		return fmt.Sprintf("volume %s is online again", name), svc.deps.Failover.AwaitCoordinator(ctx, c.v)
	})
}

// describeLoss says which writes a copy may lack.
func describeLoss(m *records.Mirror, c *records.MirrorCopy) string {
	switch {
	case len(m.Current) == 0:
		return "it is unknown which copy is current, so any number of writes may be missing"
	case m.IsCurrent(c.Node): // Until 0.10: in DRBD's format, the record can lag behind a failure
		return "the writes of the last seconds before the outage may be missing"
	case c.Follower:
		return "this copy has every acknowledged write, but its resync after a crash has not finished"
	case c.StaleSince.IsZero():
		return "this copy is not known to have been current, so any number of writes may be missing"
	}
	return "all writes since " + c.StaleSince.UTC().Format(time.DateTime) + " UTC are missing"
}

func (svc *Service) withKeeper(volumeID string, call func(*mirror.Keeper) error) error {
	v := svc.deps.Volumes.ByID(volumeID)
	if v == nil {
		return unknownVolume(svc.deps.Node)
	}
	return svc.deps.Volumes.With(v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		if att.Mirror == nil {
			return api.Errorf(api.Refused, "volume %s is not mirrored", v.Name())
		}
		return call(att.Mirror)
	})
}

func (svc *Service) useLocalCopy(ctx context.Context, volumeID string) (struct{}, error) {
	return struct{}{}, svc.withKeeper(volumeID, func(k *mirror.Keeper) error { return k.Use(ctx) })
}

// VerifyMirror serves POST /v1/volumes/{volume}/mirror/verify. It requests a verification, which the coordinator runs
// in the background.
func (svc *Service) VerifyMirror(ctx context.Context, name string) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		if err := svc.checkConverted(ctx, c.v, &c.record); err != nil {
			return "", err
		}
		return "the verification of volume " + name + " was requested",
			svc.deps.DB.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error {
				if len(m.Current) < 2 {
					return api.Errorf(api.Refused, "volume %s has no two current copies to compare", name).
						WithHint("`lunarctl volume show %s` shows the copies", name)
				}
				if m.Verification == nil || !m.Verification.Finished.IsZero() {
					m.Verification = &records.MirrorVerification{Requested: time.Now().UTC()}
				}
				return nil
			})
	})
}

// SetResyncLimit serves PUT /v1/volumes/{volume}/mirror/limit.
func (svc *Service) SetResyncLimit(ctx context.Context, name string, r api.SetResyncLimit) (api.Volume, error) {
	if r.Bandwidth != 0 && (r.Bandwidth < mirror.MinResyncLimit || r.Bandwidth > mirror.MaxResyncLimit) {
		return api.Volume{}, api.Errorf(api.Invalid, "the resync limit must be between %s/s and %s/s",
			api.FormatSize(mirror.MinResyncLimit), api.FormatSize(mirror.MaxResyncLimit))
	}
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		text := fmt.Sprintf("volume %s resyncs at up to %s/s", name, api.FormatSize(r.Bandwidth))
		if r.Bandwidth == 0 {
			text = "volume " + name + " has the default resync limit"
		}
		return text, svc.deps.DB.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error {
			m.ResyncLimit = r.Bandwidth
			return nil
		})
	})
}

// checkOtherCopyServes refuses to take this node's copy offline while no other node could coordinate the mirror.
func (svc *Service) checkOtherCopyServes(ctx context.Context, v *volumes.Volume) error {
	if !v.Record().Mirrored() {
		return nil
	}
	view := svc.deps.Membership.LastView(ctx)
	m := view.Mirrors[v.ID]
	if !m.IsCurrent(svc.deps.Node) || otherEligible(view, v.ID, svc.deps.Node) != "" {
		return nil
	}
	return api.Errorf(api.Refused, "node %s has the last available current copy of volume %s", svc.deps.Node, v.Name()).
		WithForceHint("wait for a second current copy; --force stops the volume on all nodes")
}

// refuseMirror returns an error for a command that concerns only shared disks, if v is mirrored.
func refuseMirror(v *volumes.Volume, hint string) error {
	if !v.Record().Mirrored() {
		return nil
	}
	return api.Errorf(api.Refused, "volume %s is mirrored", v.Name()).WithHint("%s", hint)
}
