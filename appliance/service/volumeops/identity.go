package volumeops

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
)

// diskFacts is what tells which volume a disk is.
type diskFacts struct {
	wwid, uuid string
	labelID    string // from its file system; empty: none

	volumes   []records.Volume
	histories []records.VolumeHistory // the newest first
}

// volumeIdentity is the ID that a disk gets.
type volumeIdentity struct {
	id    string                 // empty: a new one
	past  *records.VolumeHistory // if the volume returns to this cluster
	notOf string                 // the name of the volume that it resembles, and is not
}

// identify decides which volume a disk is.
func (d *diskFacts) identify() volumeIdentity {
	if d.uuid == "" {
		return volumeIdentity{}
	}
	id := d.claimedID()
	isOriginal := func(v records.Volume) bool { return v.ID == id || d.labelID == "" && v.UUID == d.uuid }
	if i := slices.IndexFunc(d.volumes, isOriginal); i >= 0 {
		return volumeIdentity{notOf: d.volumes[i].Name}
	}
	past := d.history(func(last *records.Volume) bool { return last.ID == id })
	if past != nil && (past.Last.UUID != d.uuid || isRetired(past, d.wwid)) {
		return volumeIdentity{notOf: past.Last.Name} // its disk was replaced
	}
	return volumeIdentity{id: id, past: past}
}

// isRetired reports whether another LUN has replaced that one.
func isRetired(h *records.VolumeHistory, wwid string) bool {
	same := func(other string) bool { return device.SameLUN(other, wwid) }
	return !same(h.Last.WWID) && slices.ContainsFunc(h.Retired, same)
}

// claimedID prefers the label, unless this cluster knows the very disk only under another ID.
func (d *diskFacts) claimedID() string {
	very := func(last *records.Volume) bool { return last.UUID == d.uuid && device.SameLUN(last.WWID, d.wwid) }
	labelled := func(last *records.Volume) bool { return very(last) && last.ID == d.labelID }
	if h := cmp.Or(d.history(labelled), d.history(very)); h != nil {
		return h.Last.ID
	}
	if d.labelID != "" {
		return d.labelID
	}
	if h := d.history(func(last *records.Volume) bool { return last.UUID == d.uuid }); h != nil {
		return h.Last.ID
	}
	return records.DeriveVolumeID(d.uuid)
}

func (d *diskFacts) history(match func(last *records.Volume) bool) *records.VolumeHistory {
	for i := range d.histories {
		if match(&d.histories[i].Last) {
			return &d.histories[i]
		}
	}
	return nil
}

// unseenEpochs bounds the terms that only the log of a file system knows of.
const unseenEpochs = 1 << 20

// firstEpoch returns an epoch beyond those in which this cluster has mounted a disk, if the database has lost
// them.
func (svc *Service) firstEpoch(owner diskOwner, past *records.VolumeHistory) uint64 {
	if owner.Cluster == "" || owner.Cluster != svc.deps.DB.InCluster() ||
		past != nil && owner.Epoch <= past.Last.Epoch {
		return 0
	}
	return owner.Epoch + unseenEpochs
}

// chooseID sets the ID and epoch of a volume that is being added, and returns what the user should know of it.
func (svc *Service) chooseID(
	ctx context.Context, dev peekedDisk, r *records.Volume, order api.AddVolume,
) (notes []string, err error) {
	d, formatted := diskFacts{wwid: r.WWID, uuid: r.UUID}, order.Format != ""
	if !formatted && r.UUID != "" {
		if d.labelID, notes, err = dev.labelToAdd(r.UUID, order.Force); err != nil {
			return nil, err
		}
	}
	if d.volumes, err = svc.deps.DB.Volumes(ctx); err != nil {
		return nil, err
	}
	if d.histories, err = svc.deps.DB.VolumeHistories(ctx); err != nil {
		return nil, err
	}
	const own = "it is a separate volume, without the schedules, tokens and backups of "
	found := d.identify()
	if r.ID = found.id; r.ID != "" && !formatted {
		r.Epoch = svc.firstEpoch(dev.owner(), found.past)
	}
	switch {
	case found.notOf != "":
		note := "the disk is a copy or a former disk of volume " + found.notOf + ": " + own + found.notOf
		return append(notes, note), nil
	case found.past == nil:
		return notes, nil
	}
	last := &found.past.Last
	note := fmt.Sprintf("it was volume %s, and keeps its schedules, tokens, settings and backups", last.Name)
	if device.SameLUN(last.WWID, r.WWID) {
		return append(notes, note), nil
	}
	return append(notes, note+"; its LUN was "+last.WWID), nil
}
