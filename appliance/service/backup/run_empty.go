package backup

import (
	"context"
	"slices"
	"time"

	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
)

// writeEmpty records that a volume with earlier points has no images any more. Without such points it returns
// noImages. The point takes the place of the series' earlier empty ones. No copy expires and no snapshot is deleted,
// since the volume may be empty by mistake.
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
	if len(written) == 0 {
		return noImages
	}
	p := &archive.Point{Series: r.order.Series, Snapshot: r.record.Snapshot, Taken: time.Now().UTC()}
	if err := r.writer.Begin(ctx, p); err != nil {
		return err
	}
	if _, err := r.writeSetup(ctx, p, volumeListing{}); err != nil {
		return err
	}
	p.Snapshot = written[len(written)-1].Snapshot // by which a volume proves that the folder is its own
	r.writer.DropEmptyBefore(p)
	if err := r.writer.Commit(ctx, p, p.Taken); err != nil {
		return err
	}
	r.result.Point = r.writer.Describe(p)
	_, err = r.writer.Prune(ctx, p.Series, retention.Policy{}, r.zone)
	return r.judgePrune(err)
}

func hasPointsOf(ctx context.Context, s destination.Store, volumeID string) bool {
	points, _ := archive.Points(ctx, volumeFolder{s, volumeID}, "") // an unreadable folder has none to supersede
	return len(points) > 0
}
