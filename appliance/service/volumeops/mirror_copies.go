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
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/drbd"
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
	v, err := svc.volumes.ByName(name)
	if err != nil {
		return api.Volume{}, err
	}
	view, err := svc.membership.View(ctx)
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
	svc.events.Record(ctx, records.Event{Kind: "volume.mirror", Volume: name, Text: text})
	out := svc.describe(ctx, v)
	out.Mirror = describeMirror(svc.membership.LastView(ctx), v.ID)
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

// AddMirrorCopy implements server.Mirrors. The new copy is resynced in the background.
func (svc *Service) AddMirrorCopy(ctx context.Context, name string, r api.AddMirrorCopy) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		if err := checkRoomForCopy(&c.record, name, r.Node); err != nil {
			return "", err
		}
		disk, err := svc.inspectDisk(ctx, r.MirrorDisk)
		if err != nil {
			return "", err
		}
		first := c.record.Copies[0]
		existing := &nodeDisk{node: first.Node}
		existing.DiskInfo = mirror.DiskInfo{Path: first.Device, WWID: first.WWID, SectorSize: c.record.SectorSize}
		if err := checkPair(existing, disk); err != nil {
			return "", err
		}
		if err := checkOverwrite(disk, c.record.CopySize(), r.Force); err != nil {
			return "", err
		}
		if err := svc.checkErasable(r.TakeOver, disk); err != nil {
			return "", err
		}
		if _, err := svc.createCopy(ctx, disk, mirror.NewCopy{VolumeID: c.v.ID, Minor: c.record.Minor}); err != nil {
			return "", err
		}
		text := fmt.Sprintf("%s was added as a copy of volume %s", disk, name)
		return text, svc.db.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error {
			err := checkRoomForCopy(m, name, r.Node)
			m.Copies = append(m.Copies, disk.record())
			return err
		})
	})
}

func checkRoomForCopy(m *records.Mirror, volume, node string) error {
	switch {
	case len(m.Copies) > 1:
		return api.Errorf(api.Exists, "volume %s already has two copies", volume).
			WithHint("remove the copy that is to be replaced: lunarctl volume mirror remove %s NODE", volume)
	case m.Copy(node) != nil:
		return api.Errorf(api.Exists, "node %s already has a copy of volume %s", node, volume)
	case len(m.Current) == 0: // the empty copy must be known to be stale
		return api.Errorf(api.Refused, "it is unknown whether the copy of volume %s is current", volume).
			WithHint("lunarctl volume mirror use %s %s", volume, m.Copies[0].Node)
	}
	return nil
}

// RemoveMirrorCopy implements server.Mirrors. It moves the volume away from the node first, and leaves the disk's data.
func (svc *Service) RemoveMirrorCopy(ctx context.Context, name, node string) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		if err := c.checkRemoval(node); err != nil {
			return "", err
		}
		if holder := c.view.Assignments[c.v.ID].Coordinator; holder != nil && holder.Node == node {
			_, err := svc.failover.MoveVolume(ctx, name, c.record.PeerOf(node).Node)
			if err == nil {
				c.view, err = svc.membership.View(ctx)
			}
			if err != nil {
				return "", err
			}
			c.record = c.view.Mirrors[c.v.ID]
			if err := c.checkRemoval(node); err != nil {
				return "", err
			}
		}
		assigned := c.view.Assignments[c.v.ID]
		if assigned.Coordinator != nil && assigned.Coordinator.Node == node {
			return "", store.ErrConflict
		}
		kept := *c.record.PeerOf(node)
		m := c.record.WithCurrent(time.Now(), kept.Node)
		m.Copies = []records.MirrorCopy{kept}
		m.Verification = nil
		if err := svc.db.ReplaceMirror(ctx, c.v.ID, m, assigned.Term); err != nil {
			return "", err
		}
		svc.awaitCopyReleased(ctx, c.v.ID, node)
		return fmt.Sprintf("the copy of volume %s on node %s was removed", name, node), nil
	})
}

// checkRemoval refuses unless the other copy can serve the volume alone. Making that copy the only current copy would
// otherwise declare it complete.
func (c *mirrorChange) checkRemoval(node string) error {
	if _, err := c.copyOn(node); err != nil {
		return err
	}
	name, other := c.v.Name(), c.record.PeerOf(node)
	switch {
	case other == nil:
		return api.Errorf(api.Refused, "node %s has the only copy of volume %s", node, name).
			WithHint("`lunarctl volume eject %s` removes the volume", name)
	case !c.record.IsOnlyCurrent(other.Node) && !c.view.Eligible(other.Node, c.v.ID):
		return api.Errorf(api.Refused, "the other copy of volume %s, on node %s, is not known to be current",
			name, other.Node).WithHint("wait for its resync; or, if the copy on node %s is lost: "+
			"lunarctl volume mirror use %s %s", node, name, other.Node)
	}
	return nil
}

// awaitCopyReleased waits briefly until a node has released its disk, which the next command may reuse.
func (svc *Service) awaitCopyReleased(ctx context.Context, volumeID, node string) {
	_, _ = lease.AwaitView(ctx, svc.membership.Current().Elections, volumes.CoordinatorLimit,
		func(view *elections.View) bool {
			_, holds := view.Nodes[node].Copies[volumeID]
			return !holds
		})
}

// UseMirrorCopy implements server.Mirrors.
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
		loss := describeLoss(&c.record, chosen)
		if !r.AcceptLoss {
			return "", api.Errorf(api.Refused, "using the copy of volume %s on node %s may lose data: %s", name, r.Node, loss).
				WithHint("bring the other node back if you can; otherwise stop the VMs of this volume and add " +
					"--accept-loss. The other copy is then overwritten when its node returns")
		}
		if _, err := callOn(ctx, svc, r.Node, useCopyCall, svc.useLocalCopy, c.v.ID); err != nil {
			return "", err
		}
		text := fmt.Sprintf("volume %s was forced online from the copy on node %s: %s", name, r.Node, loss)
		svc.events.Record(ctx, records.Event{Kind: "volume.mirror", Volume: name, Text: text})
		if err := svc.awaitCandidate(ctx, c.v); err != nil {
			return "", svc.explainNoCopy(c.v, err)
		}
		return fmt.Sprintf("volume %s is online again", name), svc.failover.AwaitCoordinator(ctx, c.v)
	})
}

// describeLoss says which writes a copy may lack.
func describeLoss(m *records.Mirror, c *records.MirrorCopy) string {
	switch {
	case len(m.Current) == 0 && !c.StaleSince.IsZero(): // the only current disk has failed around a resync
		return "the writes since " + c.StaleSince.UTC().Format(time.DateTime) + " UTC may be missing"
	case len(m.Current) == 0:
		return "it is unknown which copy is current, so any number of writes may be missing"
	case m.IsCurrent(c.Node):
		return "the writes of the last seconds before the outage may be missing"
	case c.StaleSince.IsZero():
		return "this copy is not known to have been current, so any number of writes may be missing"
	}
	return "all writes since " + c.StaleSince.UTC().Format(time.DateTime) + " UTC are missing"
}

func (svc *Service) withKeeper(volumeID string, call func(*mirror.Keeper) error) error {
	v := svc.volumes.ByID(volumeID)
	if v == nil {
		return unknownVolume(svc.name)
	}
	return svc.volumes.With(v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
		if att.Mirror == nil {
			return api.Errorf(api.Refused, "volume %s is not mirrored", v.Name())
		}
		return call(att.Mirror)
	})
}

func (svc *Service) useLocalCopy(ctx context.Context, volumeID string) (struct{}, error) {
	return struct{}{}, svc.withKeeper(volumeID, func(k *mirror.Keeper) error { return k.Use(ctx) })
}

// VerifyMirror implements server.Mirrors. It requests a verification, which the coordinator runs in the background.
func (svc *Service) VerifyMirror(ctx context.Context, name string) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		return "the verification of volume " + name + " was requested",
			svc.db.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error {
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

// SetResyncLimit implements server.Mirrors.
func (svc *Service) SetResyncLimit(ctx context.Context, name string, r api.SetResyncLimit) (api.Volume, error) {
	if r.Bandwidth != 0 && (r.Bandwidth < drbd.MinResyncLimit || r.Bandwidth > drbd.MaxResyncLimit) {
		return api.Volume{}, api.Errorf(api.Invalid, "the resync limit must be between %s/s and %s/s",
			api.FormatSize(drbd.MinResyncLimit), api.FormatSize(drbd.MaxResyncLimit))
	}
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		text := fmt.Sprintf("volume %s resyncs at up to %s/s", name, api.FormatSize(r.Bandwidth))
		if r.Bandwidth == 0 {
			text = "volume " + name + " has the default resync limit"
		}
		return text, svc.db.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error {
			m.ResyncLimit = r.Bandwidth
			return nil
		})
	})
}

func (svc *Service) localDiskRoom(_ context.Context, volumeID string) (room int64, err error) {
	err = svc.withKeeper(volumeID, func(k *mirror.Keeper) (err error) {
		room, err = k.DiskRoom()
		return err
	})
	return room, err
}

// growMirror extends the mirror of a volume that this node coordinates to the size of the smaller disk.
func (svc *Service) growMirror(ctx context.Context, v *volumes.Volume) error {
	m, err := svc.db.Mirror(ctx, v.ID)
	if err != nil {
		return err
	}
	var rooms []int64
	for _, c := range m.Copies {
		room, err := callOn(ctx, svc, c.Node, diskRoomCall, svc.localDiskRoom, v.ID)
		if err != nil {
			return err
		}
		rooms = append(rooms, room)
	}
	return svc.withKeeper(v.ID, func(k *mirror.Keeper) error { return k.Grow(ctx, slices.Min(rooms)) })
}

// checkOtherCopyServes refuses to take this node's copy offline while no other node could coordinate the mirror.
func (svc *Service) checkOtherCopyServes(ctx context.Context, v *volumes.Volume) error {
	if !v.Record().Mirrored() {
		return nil
	}
	view := svc.membership.LastView(ctx)
	m := view.Mirrors[v.ID]
	if other := m.PeerOf(svc.name); !m.IsCurrent(svc.name) || other != nil && view.Eligible(other.Node, v.ID) {
		return nil
	}
	return api.Errorf(api.Refused, "node %s has the last available current copy of volume %s", svc.name, v.Name()).
		WithHint("wait for a second current copy; --force stops the volume on all nodes")
}

// refuseMirror returns an error for a command that concerns only shared disks, if v is mirrored.
func refuseMirror(v *volumes.Volume, hint string) error {
	if !v.Record().Mirrored() {
		return nil
	}
	return api.Errorf(api.Refused, "volume %s is mirrored", v.Name()).WithHint("%s", hint)
}
