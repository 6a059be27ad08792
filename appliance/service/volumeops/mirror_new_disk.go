package volumeops

import (
	"context"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/appliance/node/mirror/raid"
)

// AddMirrorCopy serves POST /v1/volumes/{volume}/mirror/copies. The new copy is resynced in the background.
func (svc *Service) AddMirrorCopy(ctx context.Context, name string, r api.AddMirrorCopy) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		if c.record.Copy(r.Node) != nil {
			return "", api.Errorf(api.Exists, "node %s already has a copy of volume %s", r.Node, name).
				WithHint("to replace its disk: lunarctl volume mirror replace %s %s", name, r.Text())
		}
		disk, err := svc.addDisk(ctx, c, r, raid.AddCopy)
		return fmt.Sprintf("%s was added as a copy of volume %s", disk, name), err
	})
}

// ReplaceMirrorDisk serves POST /v1/volumes/{volume}/mirror/replacement. The old disk stays in use until the new one is
// current.
func (svc *Service) ReplaceMirrorDisk(ctx context.Context, name string, r api.AddMirrorCopy) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		old, err := c.copyOn(r.Node)
		if err != nil {
			return "", err
		}
		disk, err := svc.addDisk(ctx, c, r, raid.ReplaceCopy)
		return fmt.Sprintf("%s is to replace %s as a copy of volume %s", disk, old.Device, name), err
	})
}

// CancelMirrorReplacement serves DELETE /v1/volumes/{volume}/mirror/replacement.
func (svc *Service) CancelMirrorReplacement(ctx context.Context, name string) (api.Volume, error) {
	return svc.changeMirror(ctx, name, func(c *mirrorChange) (string, error) {
		id := c.record.Replacement.ID()
		if !c.record.IsReplacing() {
			return "", api.Errorf(api.NotFound, "no disk of volume %s is being replaced", name)
		}
		err := svc.deps.DB.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error {
			return raid.CancelReplacement(m, id)
		})
		return fmt.Sprintf("the replacement of the disk of volume %s on node %s was canceled", name, id.Node), err
	})
}

// addDisk overwrites a disk, and enters it into the record with add. It returns the disk's name.
func (svc *Service) addDisk(
	ctx context.Context, c *mirrorChange, r api.AddMirrorCopy, add func(*records.Mirror, records.MirrorCopy) error,
) (string, error) {
	if err := svc.checkConverted(ctx, c.v, &c.record); err != nil {
		return "", err
	}
	if err := c.checkSourceAvailable(); err != nil {
		return "", err
	}
	disk, err := svc.inspectDisk(ctx, r.MirrorDisk)
	if err != nil {
		return "", err
	}
	if err := c.checkNewDisk(disk, r.Force); err != nil {
		return "", err
	}
	if err := svc.checkErasable(r.TakeOver, disk); err != nil {
		return "", err
	}
	added := disk.newRecord()
	if err := add(new(c.record), added); err != nil { // a refusal must come before the disk is overwritten
		return "", err
	}
	order := mirror.NewCopy{Metadata: raid.SpareCopy(c.v.ID, &c.record, added)}
	if _, err := svc.createCopy(ctx, disk, order); err != nil {
		return "", err
	}
	return disk.String(), svc.deps.DB.UpdateMirror(ctx, c.v.ID, func(m *records.Mirror) error { return add(m, added) })
}

func (c *mirrorChange) checkNewDisk(disk *nodeDisk, force bool) error {
	for _, other := range c.record.Copies {
		existing := &nodeDisk{node: other.Node}
		existing.DiskInfo = mirror.DiskInfo{Path: other.Device, SectorSize: c.record.SectorSize}
		if other.Node != disk.node { // within a node, a new disk may have the name of a failed one
			existing.WWID = other.WWID
		}
		if err := checkPair(existing, disk); err != nil {
			return err
		}
	}
	return checkOverwrite(disk, c.record.CopySize(), force)
}
