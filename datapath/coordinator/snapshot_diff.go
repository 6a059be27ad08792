package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// maxComparisons bounds the comparisons that run at once on a volume. Each holds two windows of extents. The bound is
// not the node's, since a volume whose disk has stalled would then stop the jobs of all others.
const maxComparisons = 16

// Diff returns, in order, the ranges of an image whose blocks two snapshots do not share. A range
// rewritten with the same data counts as different.
func (c *Coordinator) Diff(ctx context.Context, p, from, to string) (changed []layout.Range, err error) {
	changes, err := c.Changes(ctx, p, from, to)
	for _, d := range changes {
		changed = appendRun(changed, d.Range)
	}
	return changed, err
}

// Changes is like Diff, with details for callers that narrow the result down by reading.
func (c *Coordinator) Changes(ctx context.Context, p, from, to string) (changes []Change, err error) {
	m, err := c.compareVersions(ctx, comparison{
		file: c.snapshotVersion(protocol.Snapshot{Name: to, Path: p}),
		base: c.snapshotVersion(protocol.Snapshot{Name: from, Path: p}), changesOnly: true,
	})
	return m.Changes, err
}

// MapSnapshot maps an image of a snapshot, and compares it with base unless that has no Name. The
// two may have different paths. It uses their Name, Path and ID, and returns ErrNotFound if one has
// been moved or deleted.
func (c *Coordinator) MapSnapshot(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error) {
	order := comparison{file: c.snapshotVersion(image)}
	if base.Name != "" {
		order.base = c.snapshotVersion(base)
	}
	return c.compareVersions(ctx, order)
}

// MapAroundChanges is MapSnapshot for a reader that widens Changes to multiples of unit, a power of 2. With a base, Data
// is complete only in the units that have a change, and in the unit in which the shorter version ends.
func (c *Coordinator) MapAroundChanges(
	ctx context.Context, image, base protocol.Snapshot, unit int64,
) (SnapshotMap, error) {
	if base.Name == "" || unit < layout.Sector || unit > layout.MaxSize || unit&(unit-1) != 0 {
		return c.MapSnapshot(ctx, image, base)
	}
	return c.compareVersions(ctx, comparison{file: c.snapshotVersion(image), base: c.snapshotVersion(base), dataUnit: unit})
}

// MapChanges is MapSnapshot for a reader that copies exactly the Changes since base, whose size may differ. Data is
// complete only within Changes, so the result does not grow with the unchanged part of the image.
func (c *Coordinator) MapChanges(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error) {
	return c.compareVersions(ctx, comparison{
		file: c.snapshotVersion(image), base: c.snapshotVersion(base), dataUnit: layout.Sector, allowForResize: true,
	})
}

// Compare is MapChanges for any two files. Without a base, all data counts as changed.
// file may be written meanwhile; the result then lacks at most what those writes change. base must not change.
func (c *Coordinator) Compare(ctx context.Context, file, base FileRef) (SnapshotMap, error) {
	order := comparison{file: c.fileVersion(file, false), allowForResize: true}
	if base.Path != "" {
		order.base = c.fileVersion(base, true)
		order.dataUnit = layout.Sector
	}
	m, err := c.compareVersions(ctx, order)
	if order.base == nil {
		m.Changes = m.Data
	}
	return m, err
}

// comparison asks for the SnapshotMap of one version of an image.
type comparison struct {
	file, base     versionOpener // without a base there are no Changes
	changesOnly    bool          // leave Data out
	dataUnit       int64         // unless 0, Data is limited by a dataFilter
	allowForResize bool          // apply SnapshotMap.AllowForResize
}

// versionOpener opens a version of an image, and finishes it if it is an unfinished snapshot.
type versionOpener func(ctx context.Context) (*versionCursor, error)

// compareVersions answers every question about what a version of an image contains, or how two versions differ.
func (c *Coordinator) compareVersions(ctx context.Context, order comparison) (_ SnapshotMap, err error) {
	if err := c.term.enter(); err != nil {
		return SnapshotMap{}, err
	}
	defer c.exit(&err)
	var base *versionCursor
	if order.base != nil {
		if base, err = order.base(ctx); err != nil {
			return SnapshotMap{}, err
		}
		defer base.close()
	}
	file, err := order.file(ctx)
	if err != nil {
		return SnapshotMap{}, err
	}
	defer file.close()
	if err := errors.Join(base.awaitMap(ctx), file.awaitMap(ctx)); err != nil {
		return SnapshotMap{}, err
	}
	release, err := c.takeComparisonSlot(ctx, file.id)
	if err != nil {
		return SnapshotMap{}, err
	}
	defer release()
	m, err := mapCursors(ctx, file, base, order)
	if err == nil && base != nil && order.allowForResize {
		m.AllowForResize(file.size, base.size)
	}
	return m, err
}

// takeComparisonSlot waits for a slot. That counts as progress on the file while the running comparisons advance.
func (c *Coordinator) takeComparisonSlot(ctx context.Context, file protocol.ImageID) (release func(), err error) {
	defer c.steps.joinComparisonQueue(file)()
	return c.takeSlot(ctx, c.comparisonSlots)
}

// takeSlot waits for room in slots, until ctx or the term ends.
func (c *Coordinator) takeSlot(ctx context.Context, slots chan struct{}) (release func(), err error) {
	select {
	case slots <- struct{}{}:
		return func() { <-slots }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-c.term.ctx.Done():
		return nil, errEnded
	}
}

// mapCursors walks both versions to their ends. base may be nil. All beyond the shorter version counts as changed.
func mapCursors(ctx context.Context, file, base *versionCursor, order comparison) (m SnapshotMap, _ error) {
	end, shorterEnd := file.end(), file.end()
	if base != nil {
		end = max(end, base.end())
		shorterEnd = min(shorterEnd, base.end())
	}
	filter := dataFilter{unit: order.dataUnit}
	for off := int64(0); off < end; {
		after, err := file.at(ctx, off)
		before := after
		if err == nil && base != nil {
			before, err = base.at(ctx, off)
		}
		if err != nil {
			return SnapshotMap{}, err
		}
		next := min(before.End(), after.End(), end)
		before = before.Clip(off, next)
		after = after.Clip(off, next)
		changed := base != nil && !sameContent(before, after)
		if changed {
			m.Changes = appendChange(m.Changes, Change{after.Range(), before.State.Zero()})
		}
		if !order.changesOnly {
			isData := off < file.end() && !after.State.Zero()
			m.Data = filter.add(m.Data, after.Range(), isData, changed || next == shorterEnd) // a resize changes that end
		}
		off = next
	}
	return m, nil
}

// sameContent reports whether two extents of the same range are certain to have equal content.
func sameContent(a, b layout.Extent) bool {
	if a.State.Zero() && b.State.Zero() {
		return true
	}
	return a.State.Readable() && b.State.Readable() && a.DevOff == b.DevOff
}

// snapshotVersion names an image of a snapshot by Name, Path, and ID unless that is 0.
func (c *Coordinator) snapshotVersion(s protocol.Snapshot) versionOpener {
	return func(ctx context.Context) (*versionCursor, error) {
		f, st, err := c.snapshots.OpenImage(s.Name, s.Path)
		if err != nil {
			return nil, err
		}
		if s.ID != 0 && st.ID != s.ID {
			err = fmt.Errorf("snapshot %s of image %s: %w: another file has that name now", s.Name, s.Path, ErrNotFound)
		} else {
			err = explain(s.Path, "compare", c.completeFile(ctx, f, st.ID))
		}
		if err != nil {
			_ = f.Close()
			return nil, err
		}
		return &versionCursor{c: c, f: f, id: st.ID, path: s.Path, size: st.Size, unchanging: true, refusesOpaque: true}, nil
	}
}

// fileVersion names any file. Its blocks that have no place on the disk yet count as data, and as changed.
func (c *Coordinator) fileVersion(ref FileRef, unchanging bool) versionOpener {
	return func(ctx context.Context) (*versionCursor, error) {
		f, size, err := c.openComplete(ctx, ref)
		if err != nil {
			return nil, err
		}
		return &versionCursor{c: c, f: f, id: ref.ID, path: ref.Path, size: size, unchanging: unchanging}, nil
	}
}

// versionCursor reads the extents of a file from its start to its end, one window at a time. The file stays open, so
// a snapshot that is deleted meanwhile keeps its blocks, and no other file can get them.
type versionCursor struct {
	c             *Coordinator
	f             *os.File
	id            protocol.ImageID
	path          string // for messages
	size          int64
	unchanging    bool // its holes are confirmed
	refusesOpaque bool

	window []layout.Extent // without gaps, up to read
	read   int64
	zeroes layout.Range // the run of holes and unwritten extents that is not confirmed yet
}

func (v *versionCursor) close() { _ = v.f.Close() }

// awaitMap waits until the kernel has the file's extent map. v may be nil.
func (v *versionCursor) awaitMap(ctx context.Context) error {
	if v == nil {
		return nil
	}
	return explain(v.path, "compare", v.c.loadExtentMap(ctx, v.f))
}

func (v *versionCursor) end() int64 { return layout.Sectors(v.size) }

// at returns the extent at off, which must be in the previous result or at its end. All beyond the file is withheld.
func (v *versionCursor) at(ctx context.Context, off int64) (layout.Extent, error) {
	if off >= v.end() {
		return layout.Extent{FileOff: off, Len: layout.MaxSize - off, State: layout.Withheld}, nil
	}
	if len(v.window) > 0 && v.window[0].End() <= off {
		v.window = v.window[1:]
	}
	if len(v.window) == 0 {
		if err := v.readWindow(ctx); err != nil {
			return layout.Extent{}, explain(v.path, "compare", err)
		}
	}
	return v.window[0], nil
}

// compareWindow is the number of extents that a comparison reads in one step. On a slow disk each extent may cost a read
// of its reference count, and a step must still end often enough to count as progress.
const compareWindow = 512

func (v *versionCursor) readWindow(ctx context.Context) error {
	rest := layout.Range{Off: v.read, Len: v.end() - v.read}
	extents, front, err := v.c.readExtents(ctx, v.f, rest, compareWindow)
	if err != nil {
		return err
	}
	if v.window, err = layout.Tile(front, extents); err != nil {
		return err
	}
	if v.read > 0 {
		v.c.steps.countWindow(v.id)
	}
	v.read = front.End()
	for _, e := range v.window {
		if e.State == layout.Withheld && v.refusesOpaque {
			return fmt.Errorf("%w: the file system does not tell where all of its blocks are", ErrUnsupported)
		}
	}
	return v.confirmHoles(ctx)
}

// confirmHoles checks all that the window of an unchanging file shows as zeroes (NoFalseHole). Backups and replicas
// skip or discard those ranges, and later delete the older copies that still have the data. A run that reaches the
// window's end is checked where it ends, because SEEK_DATA takes no end and would walk it again for each window.
func (v *versionCursor) confirmHoles(ctx context.Context) error {
	if !v.unchanging {
		return nil
	}
	for _, e := range v.window {
		if e.State.Zero() {
			v.zeroes.Len = e.End() - v.zeroes.Off
			if e.End() < v.end() {
				continue
			}
		}
		if v.zeroes.Len > 0 {
			err := filesystem.AsReadError(v.c.fs.ConfirmZeroes(v.f, v.zeroes))
			if err = errors.Join(err, v.c.term.checkActive(ctx)); err != nil {
				return err
			}
		}
		v.zeroes = layout.Range{Off: e.End()}
	}
	return nil
}
