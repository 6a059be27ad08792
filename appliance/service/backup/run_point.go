package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/memory"
)

// volumeListing has a volume's images, and those in the snapshots of one destination.
type volumeListing struct {
	liveIDs   map[string]uint64 // by archive.StoredPath
	snapshots []protocol.Snapshot
	names     map[string]bool // of the snapshots
	byID      map[uint64]protocol.Snapshot
}

func (r *backupRun) listVolume(ctx context.Context) (l volumeListing, err error) {
	l.names, l.byID = map[string]bool{}, map[uint64]protocol.Snapshot{}
	if l.liveIDs, err = r.source.liveIDs(ctx); err == nil {
		l.snapshots, err = r.source.snapshots(ctx, r.isOwnSnapshot)
	}
	for _, s := range l.snapshots {
		l.byID[uint64(s.ID)], l.names[s.Name] = s, true
	}
	return l, err
}

// hasSnapshotOf reports whether the volume still has what im is a copy of, without known damage.
func (l volumeListing) hasSnapshotOf(im *archive.Image) bool {
	s := l.byID[im.SnapshotID]
	return s.Name != "" && s.Damaged == ""
}

// canReadSnapshotOf is hasSnapshotOf, but also false during a read error. Such a snapshot is kept, but is no base now.
func (l volumeListing) canReadSnapshotOf(im *archive.Image) bool {
	return l.hasSnapshotOf(im) && !l.byID[im.SnapshotID].Unexamined
}

// inform tells a Writer which images exist.
func (l volumeListing) inform(w *archive.Writer) {
	gone := l.goneFunc()
	w.Gone = gone
	w.MayLive = func(id uint64) bool { return !gone(&archive.Image{LiveID: id, Displaced: true}) }
}

// goneFunc returns whether the volume lacks the image of a copy. One that cannot be read has no ID, and
// may be any image under a new name, so then none counts as gone.
func (l volumeListing) goneFunc() func(*archive.Image) bool {
	exists := map[uint64]bool{}
	for _, id := range l.liveIDs {
		if id == 0 {
			return func(*archive.Image) bool { return false }
		}
		exists[id] = true
	}
	return func(im *archive.Image) bool {
		_, named := l.liveIDs[im.Path] // a revert gives it another ID
		return !exists[im.LiveID] && (!named || im.Displaced)
	}
}

// writePoint copies the images of a pending point's snapshot, and commits it. It notes as left
// out what the point lacks of wanted, which is empty for the point of an earlier run.
func (r *backupRun) writePoint(ctx context.Context, p *archive.Point, wanted takenSnapshot) error {
	l, err := r.listVolume(ctx)
	if err != nil {
		return err
	}
	described, setupErr := r.writeSetup(ctx, p, l) // first, while it is as it was at the snapshot
	var taken int64
	found := map[string]bool{}
	var failure error
	r.bases = r.writer.Bases()
	leftOut := slices.Clone(wanted.leftOut)
	for _, c := range r.planCopies(ctx, p, l) {
		s := c.Image
		taken, found[s.Path] = max(taken, s.Taken), true
		if err := r.writeImage(ctx, p, c, l); err != nil {
			if !r.failsAlone(ctx, err) {
				return err
			}
			failure, leftOut = err, append(leftOut, s.Path)
			r.warn(s.Path+" is left out of point "+p.Name, err)
		}
	}
	if len(p.Images) == 0 && failure != nil {
		r.noteLeftOut(leftOut, p)
		return &emptyPointError{failure}
	}
	if len(p.Images) == 0 {
		return errSnapshotGone(p.Snapshot)
	}
	for _, path := range wanted.paths {
		// An image that was renamed meanwhile is there under its new name.
		if len(found) < len(wanted.paths) && !found[path] {
			leftOut = append(leftOut, path)
			r.result.Warnings = append(r.result.Warnings, leftOutWarning(path, errors.New("it is not in the snapshot")))
		}
	}
	r.noteLeftOut(leftOut, p)
	slices.SortFunc(p.Images, func(a, b archive.Image) int { return cmp.Compare(a.Path, b.Path) })
	r.noteLostSetup(p, setupErr)
	if described != nil && setupErr == nil {
		p.Identify(identitiesIn(described))
	}
	return r.writer.Commit(ctx, p, time.Unix(0, taken).UTC())
}

// noteLeftOut records what p lacks. What the run's earlier point lacks stays recorded unless p has it.
func (r *backupRun) noteLeftOut(paths []string, p *archive.Point) {
	saved, volume := map[string]bool{}, r.v.Name()
	for _, im := range p.Images {
		saved[volume+"/"+im.Path] = true
	}
	all := slices.DeleteFunc(r.result.LeftOut, func(name string) bool { return saved[archive.StoredPath(name)] })
	all = append(all, r.fullNames(paths)...)
	slices.Sort(all)
	r.result.LeftOut = slices.Compact(all)
}

// failsAlone reports whether a run should go on without an image that has failed. The first failure ends
// the run, so that the next one continues the file. That one goes on, unless the trouble is general.
func (r *backupRun) failsAlone(ctx context.Context, err error) bool {
	if !r.retrying || api.CodeOf(err) == api.Full || !r.writer.Answers(ctx) {
		return false
	}
	_, err = r.listVolume(ctx)
	return err == nil
}

// emptyPointError is the failure of a point's last image, after all others have failed too.
type emptyPointError struct{ cause error }

// Error implements error.
func (e *emptyPointError) Error() string { return e.cause.Error() }

// Unwrap returns the cause.
func (e *emptyPointError) Unwrap() error { return e.cause }

func errSnapshotGone(name string) error {
	return api.Errorf(api.Unavailable, "snapshot %s was deleted during the backup", name).WithHint("try again")
}

func (r *backupRun) writeImage(ctx context.Context, p *archive.Point, c plannedCopy, l volumeListing) error {
	s := c.Image
	source := archive.Source{Image: l.describe(s), Base: c.base}
	if c.Origin.ID != 0 {
		source.Base = r.writer.OriginBase(uint64(c.Origin.ID), s.Size)
	}
	source.Compress = r.order.Compress
	im := r.source.newReader(s.Path, source.DataUnit())
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), backupEndLimit)
		defer cancel()
		r.warn("the snapshot of "+s.Path+" stays open", im.close(ctx))
	}()
	release, err := keepMemory(ctx, func(kept *memory.Reservation) error {
		return r.mapSource(ctx, im, c, l, &source, kept)
	})
	if err != nil {
		return err
	}
	defer release()
	source.Read = func(p []byte, off int64) error {
		if err := cmp.Or(ctx.Err(), r.pacer.Wait(ctx, int64(len(p)))); err != nil {
			return err
		}
		r.job.Reached(r.read.Add(int64(len(p))))
		return im.readAt(ctx, p, off)
	}
	toRead := source.BytesToRead()
	r.total += toRead
	if source.Compress {
		r.total += toRead // it is read twice
	}
	r.svc.deps.Jobs.SetTotal(r.job, r.total)
	return r.writer.Add(ctx, p, source)
}

// memoryWaitLimit is how long a run waits for the memory for one image.
const memoryWaitLimit = 6 * time.Hour

// keepMemory waits while other work has the memory of this node or of the coordinator. A run that failed at once would
// repeat its hooks and its snapshot, and the next failure would leave the image out.
func keepMemory(ctx context.Context, build func(*memory.Reservation) error) (release func(), err error) {
	deadline := time.Now().Add(memoryWaitLimit)
	mayRetry := func() bool {
		return ctx.Err() == nil && api.ReasonOf(operation.APIError(err)) == api.MemoryBusy && time.Until(deadline) > 0
	}
	release, err = memory.Jobs().KeepWithin(ctx, memoryWaitLimit, build)
	if !mayRetry() {
		return release, err
	}
	defer memory.ReportWait(ctx)() // a comparison has given up, perhaps on another node
	for mayRetry() {
		release, err = memory.Jobs().KeepWithin(ctx, time.Until(deadline), build)
	}
	return release, err
}

// mapSource gives source its lists, if kept has room for them. It drops the source's base if that is unusable.
func (r *backupRun) mapSource(
	ctx context.Context, im snapshotReader, c plannedCopy, l volumeListing, source *archive.Source,
	kept *memory.Reservation,
) error {
	var base protocol.Snapshot
	if source.Base != nil {
		base = l.byID[source.Base.SnapshotID]
	}
	m, err := im.open(ctx, c.Image, base)
	if source.Base != nil && api.ReasonOf(err) == api.UnusableBase {
		cause := fmt.Errorf("it cannot be compared with the snapshot of its last backup: %w", err)
		if m, err = im.open(ctx, c.Image, protocol.Snapshot{}); err != nil {
			return err
		}
		source.Base = nil
		if c.base != nil {
			r.warn(c.Image.Path+" is copied in full", cause)
		}
	}
	if err != nil {
		return err
	}
	mapped := *source
	mapped.Data = coordinator.RangesOf(m.Data)
	mapped.Changed = coordinator.RangesOf(m.Changes)
	tables := qcow2.TableMemory(mapped.Size, mapped.BytesToRead(), mapped.Compress)
	if err := kept.Grow(m.Memory() + memory.HeapFactor*tables); err != nil {
		return err
	}
	*source = mapped
	return nil
}

// deleteOldSnapshots deletes what no later run to the destination can use. An older snapshot keeps
// the images that this run has left out.
func (r *backupRun) deleteOldSnapshots(ctx context.Context, l volumeListing) (err error) {
	spared := l.partsOf(r.record.Snapshot)
	for _, p := range r.writer.Points {
		if p.Pending {
			maps.Copy(spared, l.partsOf(p.Snapshot))
		}
	}
	bases, isBase, hasBase := r.writer.Bases(), map[uint64]bool{}, map[string]bool{}
	for path, id := range l.liveIDs {
		if base := bases.Find(archive.Image{Path: path, LiveID: id}, l.hasSnapshotOf); base != nil {
			isBase[base.SnapshotID], hasBase[l.byID[base.SnapshotID].Name] = true, true
		}
	}
	for _, s := range l.snapshots {
		// It may be the only copy of its instant. A read error hides whether it is unverified.
		if (s.Unverified || s.Unexamined) && (s.ID == 0 || !r.writer.HasCopyOf(uint64(s.ID))) {
			isBase[uint64(s.ID)], hasBase[s.Name] = true, true
		}
	}
	for _, s := range l.snapshots {
		switch {
		case spared[s.Name] || isBase[uint64(s.ID)]:
		case hasBase[s.Name]:
			err = errors.Join(err, r.source.deleteListed(ctx, s, false))
		default:
			err = errors.Join(err, r.source.deleteListed(ctx, s, true))
			spared[s.Name] = true // its other images went with it
		}
	}
	return err
}
