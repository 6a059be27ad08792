package backup

import (
	"context"
	"errors"

	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
)

// plannedCopy is an image of a point, with what its file builds on: an earlier copy, an origin's copy, or nothing.
type plannedCopy struct {
	snapshot.Derivation
	base *archive.Image
}

func (l volumeListing) describe(s protocol.Snapshot) archive.Image {
	liveID := l.liveIDs[archive.StoredPath(s.Path)]
	return archive.Image{Path: s.Path, Size: s.Size, LiveID: liveID, SnapshotID: uint64(s.ID)}
}

// planCopies returns the images of a point, each after its origin.
func (r *backupRun) planCopies(ctx context.Context, p *archive.Point, l volumeListing) (plan []plannedCopy) {
	choose := r.chooseBase
	if p.Full {
		choose = r.freshBase
	}
	var copied, restarted, fresh []protocol.Snapshot
	inPoint := map[string]bool{}
	for _, s := range l.imagesOf(p.Snapshot) {
		inPoint[s.Path] = true
		if base := choose(l.describe(s), l); base != nil {
			plan = append(plan, plannedCopy{snapshot.Derivation{Image: s}, base})
			copied = append(copied, s)
		} else if id := l.describe(s).LiveID; !p.Full && r.bases.Has(id) {
			restarted = append(restarted, s)
		} else {
			fresh = append(fresh, s)
		}
	}
	for _, s := range l.snapshots { // a template may be in another series
		isCopy := func(im *archive.Image) bool { return im.SnapshotID == uint64(s.ID) && l.canReadSnapshotOf(im) }
		if !p.Full && !inPoint[s.Path] && r.bases.Find(l.describe(s), isCopy) != nil {
			copied = append(copied, s)
		}
	}
	// A new chain of a known image shares no file with its old chain, which the retention relies on as a reserve.
	first := snapshot.FindOrigins(ctx, r.source.sample, nil, restarted)
	for _, d := range append(first, snapshot.FindOrigins(ctx, r.source.sample, append(copied, restarted...), fresh)...) {
		plan = append(plan, plannedCopy{Derivation: d})
	}
	return plan
}

// chooseBase returns the copy of which an image becomes an increment, or nil.
func (r *backupRun) chooseBase(im archive.Image, l volumeListing) *archive.Image {
	var reason error
	if base := r.bases.Find(im, l.canReadSnapshotOf); base != nil {
		if reason = r.writer.CheckBase(base, im.Size); reason == nil {
			return base
		}
	} else if last := r.bases.Find(im, func(*archive.Image) bool { return true }); last != nil {
		switch s := l.byID[last.SnapshotID]; {
		case s.Unverified:
			reason = errors.New("the snapshot of its last backup is unverified: " + s.Damaged)
		case s.Damaged != "":
			reason = errors.New("the snapshot of its last backup is damaged: " + s.Damaged)
		case s.Unexamined:
			reason = errors.New("the snapshot of its last backup cannot be read")
		default:
			reason = errors.New("the snapshot of its last backup is gone")
		}
	}
	r.warn(im.Path+" is copied in full", reason)
	return nil
}

// freshBase returns the full copy of an image that this run has completed, or nil. It begins the new
// chain that was asked for, so a second one is not needed.
func (r *backupRun) freshBase(im archive.Image, l volumeListing) *archive.Image {
	base := r.bases.Find(im, func(c *archive.Image) bool { return l.canReadSnapshotOf(c) && r.fresh[c.File] })
	if base == nil || r.writer.CheckBase(base, im.Size) != nil {
		return nil
	}
	return base
}
