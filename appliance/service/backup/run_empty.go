package backup

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/setup"
)

// writeEmpty records that all images of a volume have moved to other volumes. Otherwise it returns noImages: images
// that were deleted by mistake must stay in the newest point. The point takes the place of the series' earlier empty
// ones. No copy expires and no snapshot is deleted.
func (r *backupRun) writeEmpty(ctx context.Context, noImages error) error {
	kept, err := r.source.snapshots(ctx, r.isOwnSnapshot)
	if err != nil {
		return err
	}
	store, err := destination.Open(ctx, r.options)
	if err == nil {
		defer store.Close()
	}
	if len(kept) == 0 && (err != nil || !hasPointsOf(ctx, store, r.v.ID)) {
		return noImages
	}
	if err == nil {
		_, err = r.openArchive(ctx, store)
	}
	if err != nil {
		return err
	}
	written := slices.DeleteFunc(slices.Clone(r.writer.Points), func(p *archive.Point) bool { return p.Pending })
	d, err := r.describeSetup(ctx, nil)
	if err != nil {
		return err
	}
	if !allDeparted(written, d) {
		r.writer = nil // the run has written nothing
		return noImages
	}
	p := &archive.Point{Series: r.order.Series, Snapshot: r.record.Snapshot, Taken: time.Now().UTC()}
	p.Extra = r.order.Extra
	if err := r.writer.Begin(ctx, p); err != nil {
		return err
	}
	if err := r.writer.AddSetup(ctx, p, d.Encode); err != nil {
		return err
	}
	p.Snapshot = written[len(written)-1].Snapshot // by which a volume proves that the folder is its own
	r.writer.DropEmptyBefore(p)
	if err := r.writer.Commit(ctx, p, p.Taken); err != nil {
		return err
	}
	_, err = r.writer.Prune(ctx, p.Series, retention.Policy{}, r.zone)
	if r.writer.MayHaveLost(ctx, p, err) {
		return err
	}
	r.result.Point = r.writer.Describe(p)
	return r.judgePrune(err)
}

// allDeparted reports whether there are points, and the disks in each series' newest point have all moved.
func allDeparted(written []*archive.Point, d *setup.Description) bool {
	departed, seenSeries := map[string]bool{}, map[string]bool{}
	for _, disk := range d.Departed {
		departed[disk.NAA] = !disk.Unproven
	}
	isLost := func(im archive.Image) bool { return !departed[im.NAA] }
	for _, p := range slices.Backward(written) {
		if !seenSeries[p.Series] && slices.ContainsFunc(p.Images, isLost) {
			return false
		}
		seenSeries[p.Series] = true
	}
	return len(written) > 0
}

func hasPointsOf(ctx context.Context, s destination.Store, volumeID string) bool {
	points, _ := archive.Points(ctx, volumeFolder{s, volumeID}, "") // an unreadable folder has none to supersede
	return len(points) > 0
}
