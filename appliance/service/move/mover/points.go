package mover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/images"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// sourcePoint is a file of the source whose content is to be copied. The zero value is a file of zeroes.
type sourcePoint struct {
	coordinator.FileRef
	size     int64
	taken    int64  // nanoseconds since 1970
	snapshot string // its name; "" for a clone of the move, and for the image itself
}

// pointDifference says how to make the copy of a point.
type pointDifference struct {
	base   sourcePoint
	ranges []layout.Range
	bytes  int64
	solid  bool
}

const (
	// A difference of worthClone is copied from a clone, so that another attempt can go on with it.
	worthClone = 8 << 20
	maxClones  = 4 // of one attempt
	maxBases   = 64
)

// listPoints returns these snapshots and the move's clones, the oldest first.
func (a *moveAttempt) listPoints(ctx context.Context, snapshots []protocol.Snapshot) (points []sourcePoint, err error) {
	for _, s := range snapshots {
		ref := coordinator.FileRef{Path: protocol.SnapshotPath(s.Name, s.Path), ID: s.ID}
		points = append(points, sourcePoint{ref, s.Size, s.Taken, s.Name})
	}
	clones, err := a.from.entries(ctx, folderOf(&a.move))
	for _, f := range clones {
		taken, _ := strconv.ParseInt(path.Base(f.Path), 10, 64)
		points = append(points, sourcePoint{FileRef: coordinator.FileRef{Path: f.Path, ID: f.ID}, size: f.Size, taken: taken})
	}
	slices.SortStableFunc(points, func(a, b sourcePoint) int { return cmp.Compare(a.taken, b.taken) })
	return points, err
}

func isDamaged(s protocol.Snapshot) bool { return s.Damaged != "" }

func isUnexamined(s protocol.Snapshot) bool { return s.Unexamined }

func (a *moveAttempt) isCopied(p sourcePoint) bool { return a.copies[a.copyPath(p.ID)] != 0 }

// copyPoints copies the image's snapshots, and the clone with which an earlier step was busy. It returns all points
// that have a copy, and keeps only one clone among them.
func (a *moveAttempt) copyPoints(ctx context.Context) ([]sourcePoint, error) {
	snapshots, err := a.coordinator.Snapshots.OwnSnapshots(ctx, a.move.From.Path)
	if err != nil {
		return nil, err
	}
	snapshots = slices.DeleteFunc(snapshots, func(s protocol.Snapshot) bool { return s.Unverified }) // they stay
	if len(snapshots) > 0 && !a.to.sharesBlocks() {
		return nil, fatal("the image has snapshots, which volume %s does not support", a.to.volume.Name())
	}
	if i := slices.IndexFunc(snapshots, isDamaged); i >= 0 {
		return nil, fatal("snapshot %s of the image is damaged: %s", snapshots[i].Name, snapshots[i].Damaged)
	}
	if err := a.checkUnmapped(ctx, snapshots); err != nil {
		return nil, err
	}
	points, err := a.listPoints(ctx, snapshots)
	if err != nil {
		return nil, err
	}
	var copied []sourcePoint
	for _, p := range points {
		if p.snapshot != "" || !a.noClones.Load() {
			if err := a.copyPoint(ctx, p, points); err != nil {
				return nil, err
			}
		}
		copied = append(copied, p)
	}
	return a.dropClones(ctx, copied)
}

// checkUnmapped ends the move if a LUN maps a snapshot that would go along.
func (a *moveAttempt) checkUnmapped(ctx context.Context, snapshots []protocol.Snapshot) error {
	if len(snapshots) == 0 {
		return nil
	}
	targets, err := a.svc.deps.DB.Targets(ctx)
	for i := range targets {
		for _, l := range targets[i].LUNs {
			mapsIt := func(s protocol.Snapshot) bool { return l.Path == protocol.SnapshotPath(s.Name, s.Path) }
			if l.VolumeID == a.move.From.VolumeID && slices.ContainsFunc(snapshots, mapsIt) {
				return fatal("a snapshot of the image is exported as LUN %d of %s", l.Number, targets[i].Name)
			}
		}
	}
	return err
}

// dropClones deletes the clones but the last, or all if the source has no room, and the copies of what is gone.
func (a *moveAttempt) dropClones(ctx context.Context, points []sourcePoint) (kept []sourcePoint, err error) {
	isClone := func(p sourcePoint) bool { return p.snapshot == "" }
	for i, p := range points {
		if !isClone(p) || !a.noClones.Load() && !slices.ContainsFunc(points[i+1:], isClone) {
			kept = append(kept, p)
		} else if err := a.from.removeAt(ctx, p.Path); err != nil {
			return nil, err
		}
	}
	a.hasClone.Store(slices.ContainsFunc(kept, isClone))
	for at := range a.copies {
		if slices.ContainsFunc(kept, func(p sourcePoint) bool { return a.copyPath(p.ID) == at }) {
			continue
		}
		if err := a.to.removeAt(ctx, at); err != nil {
			return nil, err
		}
		delete(a.copies, at)
	}
	return kept, a.to.removeAt(ctx, a.work+"/"+stepFile)
}

// copyHistory copies points until the image differs little from the last, or no less than before. It returns them.
func (a *moveAttempt) copyHistory(ctx context.Context, image sourcePoint) ([]sourcePoint, error) {
	for clones, last := 0, int64(layout.MaxSize); ; clones++ {
		points, err := a.copyPoints(ctx)
		if err != nil || clones == maxClones || !a.mayClone(ctx) {
			return points, err
		}
		d, err := a.leastDifference(ctx, image, points)
		if err != nil || d.bytes < worthClone || d.bytes > last/2 {
			return points, err
		}
		last = d.bytes
		err = a.from.io.Clone(ctx, image.Path, fmt.Sprintf("%s/%d", folderOf(&a.move), time.Now().UnixNano()))
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, coordinator.ErrUnsupported) {
			a.noClones.Store(true)
		} else if err != nil {
			return nil, err
		}
		a.hasClone.Store(err == nil)
	}
}

// mayClone reports whether both volumes can share blocks, and the source has room for the writes that follow.
func (a *moveAttempt) mayClone(ctx context.Context) bool {
	space, err := a.coordinator.Volume.Space(ctx)
	return err == nil && space.Free >= 2*images.Reserve(space.Size) && !a.noClones.Load() &&
		a.coordinator.Volume.FS() == filesystem.XFS && a.to.sharesBlocks()
}

// watchClones takes over the clones of earlier attempts, and deletes them if the source has no room for them.
func (a *moveAttempt) watchClones(ctx context.Context) error {
	if a.from.io == nil {
		return nil
	}
	clones, err := a.from.entries(ctx, folderOf(&a.move))
	a.hasClone.Store(len(clones) > 0)
	if _ = a.checkSourceRoom(ctx); err != nil || !a.noClones.Load() {
		return err
	}
	a.hasClone.Store(false)
	return a.from.removeAt(ctx, folderOf(&a.move))
}

// checkSourceRoom ends an attempt whose clone could make the hosts' writes fail. The next does without.
func (a *moveAttempt) checkSourceRoom(ctx context.Context) error {
	if !a.hasClone.Load() {
		return nil
	}
	if space, err := a.coordinator.Volume.Space(ctx); err == nil && space.Free < images.Reserve(space.Size) {
		a.noClones.Store(true)
		return errAgain
	}
	return nil
}

// leastDifference finds the base for the copy of p among the points that have one. That is the one before it,
// unless the image was reverted since: then the differences shrink back to the point to which it was.
func (a *moveAttempt) leastDifference(ctx context.Context, p sourcePoint, all []sourcePoint) (pointDifference, error) {
	bases := slices.DeleteFunc(slices.Clone(all), func(b sourcePoint) bool { return !a.isCopied(b) })
	if newer := slices.IndexFunc(bases, func(b sourcePoint) bool { return b.taken > p.taken }); newer >= 0 {
		bases = bases[:max(newer, 1)]
	}
	if len(bases) == 0 {
		return a.difference(ctx, p, sourcePoint{})
	}
	var least pointDifference
	for i, base := range slices.Backward(bases[max(0, len(bases)-maxBases):]) {
		d, err := a.difference(ctx, p, base)
		switch first := least.base.ID == 0; {
		case err != nil || first && (i == 0 || d.bytes == 0):
			return d, err
		case first || d.bytes < least.bytes:
			least = d
		case d.bytes > least.bytes:
			return least, nil
		}
	}
	return least, nil
}

func (a *moveAttempt) difference(ctx context.Context, p, base sourcePoint) (pointDifference, error) {
	if base.ID == 0 && a.thick {
		return pointDifference{ranges: []layout.Range{{Len: p.size}}, bytes: p.size, solid: true}, nil
	}
	m, err := a.coordinator.Comparer.Compare(ctx, p.FileRef, base.FileRef)
	if errors.Is(err, coordinator.ErrTooManyRanges) {
		return pointDifference{}, fatal("%v", err)
	}
	d := pointDifference{base: base}
	for _, c := range m.Changes {
		if n := len(d.ranges); n > 0 && d.ranges[n-1].End() == c.Off {
			d.ranges[n-1].Len += c.Len
		} else {
			d.ranges = append(d.ranges, c.Range)
		}
		d.bytes += c.Len
	}
	return d, err
}

// copyPoint makes the complete copy of p, unless there is one.
func (a *moveAttempt) copyPoint(ctx context.Context, p sourcePoint, all []sourcePoint) error {
	if a.isCopied(p) {
		return nil
	}
	at := a.work + "/" + stepFile
	step, d, err := a.resumeStep(ctx, p, all)
	if err == nil && step.Work == 0 {
		step, d, err = a.beginStep(ctx, p, all)
	}
	if err != nil {
		return err
	}
	work := protocol.ImageID(step.Work)
	c := &rangeCopier{attempt: a, solid: d.solid, checkpoint: func(ctx context.Context, position int64) error {
		step.Position = position
		return a.store(ctx, func(m *records.Move) { m.Step = step })
	}}
	if c.from, err = a.from.open(ctx, p.Path, p.ID); err == nil {
		c.to, err = a.to.open(ctx, at, work)
	}
	if err == nil {
		a.expect(d.bytes)
		err = c.Copy(ctx, d.ranges, true)
	}
	if err == nil {
		err = c.Flush()
	}
	if err == nil {
		err = c.verify(ctx, p)
	}
	if err = errors.Join(err, closeImages(ctx, c.from, c.to)); err == nil {
		err = a.cutToSize(ctx, at, p.size)
	}
	if err == nil {
		err = a.to.io.MoveFile(ctx, at, work, a.copyPath(p.ID), false)
	}
	if err == nil {
		a.copies[a.copyPath(p.ID)] = work
	}
	return err
}

// resumeStep returns the step with which an earlier attempt was copying p, and what is left of it. It returns a
// zero step if there is none, or its base is gone.
func (a *moveAttempt) resumeStep(
	ctx context.Context, p sourcePoint, all []sourcePoint,
) (step records.MoveStep, d pointDifference, err error) {
	last, at := a.record.Step, a.work+"/"+stepFile
	var base sourcePoint
	if i := slices.IndexFunc(all, func(b sourcePoint) bool { return uint64(b.ID) == last.Base }); i >= 0 {
		base = all[i]
	}
	if last.Source != uint64(p.ID) || last.Base != uint64(base.ID) {
		return step, d, nil
	}
	if f, err := a.to.io.File(ctx, at); err != nil || uint64(f.ID) != last.Work || f.Size != layout.Sectors(p.size) {
		return step, d, unlessAbsent(err)
	}
	rest := layout.Range{Off: last.Position, Len: layout.MaxSize - last.Position}
	d, err = a.difference(ctx, p, base)
	ranges := d.ranges
	d.ranges, d.bytes = nil, 0
	for _, r := range ranges {
		if r = r.Intersect(rest); r.Len > 0 {
			d.ranges, d.bytes = append(d.ranges, r), d.bytes+r.Len
		}
	}
	return last, d, err
}

func (a *moveAttempt) beginStep(
	ctx context.Context, p sourcePoint, all []sourcePoint,
) (records.MoveStep, pointDifference, error) {
	d, err := a.leastDifference(ctx, p, all)
	if err != nil {
		return records.MoveStep{}, d, err
	}
	work, err := a.makeFile(ctx, a.work+"/"+stepFile, d.base, p.size)
	return records.MoveStep{Work: uint64(work), Source: uint64(p.ID), Base: uint64(d.base.ID)}, d, err
}

// makeFile makes a file with the content of base's copy, cut or filled to the whole sectors of that size.
func (a *moveAttempt) makeFile(ctx context.Context, at string, base sourcePoint, size int64) (protocol.ImageID, error) {
	err := a.to.removeAt(ctx, at)
	switch {
	case err != nil:
	case base.ID == 0:
		err = a.to.io.Create(ctx, at, protocol.CreateOptions{})
	default:
		err = a.to.io.Clone(ctx, a.copyPath(base.ID), at)
	}
	if err == nil && base.size != layout.Sectors(size) {
		err = a.to.io.Resize(ctx, at, layout.Sectors(size), true)
	}
	switch {
	case errors.Is(err, unix.EFBIG):
		return 0, fatal("volume %s does not support files of the image's size", a.to.volume.Name())
	case errors.Is(err, unix.ENOSPC):
		return 0, fatal("volume %s is full", a.to.volume.Name())
	case errors.Is(err, coordinator.ErrUnsupported):
		return 0, fatalError{err}
	case err != nil:
		return 0, err
	}
	f, err := a.to.io.File(ctx, at)
	return f.ID, err
}

// cutToSize ends a closed copy within its last sector, if the original does.
func (a *moveAttempt) cutToSize(ctx context.Context, at string, size int64) error {
	if size == layout.Sectors(size) {
		return nil
	}
	return a.to.io.Resize(ctx, at, size, true)
}
