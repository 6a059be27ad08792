package compare

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/memory"
)

// MaxComparisons bounds the comparisons that run at once on a volume. Each holds two windows of extents. The bound is
// not the node's, since a volume whose disk has stalled would then stop the jobs of all others.
const MaxComparisons = 16

// ErrTooManyRanges means that a result would exceed MaxRanges.
var ErrTooManyRanges = filesystem.NewSentinel("the image has too many separate ranges of data or changes", unix.E2BIG)

// Comparer compares the versions of a volume's images. Its methods are safe for concurrent use.
type Comparer struct {
	MaxRanges int // in the result of one comparison

	vol    *mounted.Volume
	fs     *filesystem.Mount
	term   *term.Term
	maps   *extentmap.Reader
	clones *reflink.Registry
	slots  chan struct{} // a token for each running comparison
}

// New returns the Comparer of a volume.
func New(vol *mounted.Volume, maps *extentmap.Reader, clones *reflink.Registry) *Comparer {
	return &Comparer{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, clones: clones,
		MaxRanges: rangesLimit(), slots: make(chan struct{}, MaxComparisons)}
}

// Diff returns, in order, the ranges of an image whose blocks two snapshots do not share. A range
// rewritten with the same data counts as different.
func (cr *Comparer) Diff(ctx context.Context, p, from, to string) (changed []layout.Range, err error) {
	m, err := cr.compareVersions(ctx, comparison{
		file: cr.snapshotVersion(protocol.Snapshot{Name: to, Path: p}),
		base: cr.snapshotVersion(protocol.Snapshot{Name: from, Path: p}), changesOnly: true,
	})
	for _, d := range m.Changes {
		changed = layout.AppendRange(changed, d.Range)
	}
	return changed, err
}

// MapSnapshot maps an image of a snapshot, and compares it with base unless that has no Name. The
// two may have different paths. It uses their Name, Path and ID, and returns ErrNotFound if one has
// been moved or deleted.
func (cr *Comparer) MapSnapshot(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error) {
	order := comparison{file: cr.snapshotVersion(image)}
	if base.Name != "" {
		order.base = cr.snapshotVersion(base)
	}
	return cr.compareVersions(ctx, order)
}

// MapAroundChanges is MapSnapshot for a reader that widens Changes to multiples of unit, a power of 2. With a base, Data
// is complete only in the units that have a change, and in the unit in which the shorter version ends.
func (cr *Comparer) MapAroundChanges(
	ctx context.Context, image, base protocol.Snapshot, unit int64,
) (SnapshotMap, error) {
	if base.Name == "" || unit < layout.Sector || unit > layout.MaxSize || unit&(unit-1) != 0 {
		return cr.MapSnapshot(ctx, image, base)
	}
	return cr.compareVersions(ctx, comparison{
		file: cr.snapshotVersion(image), base: cr.snapshotVersion(base), dataUnit: unit,
	})
}

// MapChanges is MapSnapshot for a reader that copies exactly the Changes since base, whose size may differ. Data is
// complete only within Changes, so the result does not grow with the unchanged part of the image.
func (cr *Comparer) MapChanges(ctx context.Context, image, base protocol.Snapshot) (SnapshotMap, error) {
	return cr.compareVersions(ctx, comparison{
		file: cr.snapshotVersion(image), base: cr.snapshotVersion(base), dataUnit: layout.Sector, allowForResize: true,
	})
}

// Compare is MapChanges for any two files. Without a base, all data counts as changed.
// file may be written meanwhile; the result then lacks at most what those writes change. base must not change.
func (cr *Comparer) Compare(ctx context.Context, file, base FileRef) (SnapshotMap, error) {
	order := comparison{file: cr.fileVersion(file, false), allowForResize: true}
	if base.Path != "" {
		order.base = cr.fileVersion(base, true)
		order.dataUnit = layout.Sector
	}
	m, err := cr.compareVersions(ctx, order)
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
	alsoChanged    layout.Ranges // by an earlier pass

	memory *memory.Reservation // for the result
}

// versionOpener opens a version of an image, and finishes it if it is an unfinished snapshot.
type versionOpener func(ctx context.Context) (*versionCursor, error)

// compareVersions answers every question about what a version of an image contains, or how two versions differ.
func (cr *Comparer) compareVersions(ctx context.Context, order comparison) (m SnapshotMap, err error) {
	err = cr.withMemory(ctx, func(r *memory.Reservation) (err error) {
		order.memory = r
		m, err = cr.comparePasses(ctx, order)
		if errors.Is(err, ErrUnusableBase) && filesystem.IsReadError(err) { // a retry is cheaper than a full copy
			m, err = cr.comparePasses(ctx, order)
		}
		return err
	})
	return m, err
}

// comparePasses compares views of two chains twice. Nothing pins the image's blocks that a view has cached: a host may
// free such a block, and the other chain may get it for the same offset, which then looks shared. Both views have that
// offset in a layer afterwards, so only one of two passes can be misled.
func (cr *Comparer) comparePasses(ctx context.Context, order comparison) (SnapshotMap, error) {
	var twoChains bool
	m, err := cr.compareOnce(ctx, order, &twoChains)
	if err != nil || !twoChains {
		return m, err
	}
	order.alsoChanged = RangesOf(m.Changes)
	return cr.compareOnce(ctx, order, &twoChains)
}

func (cr *Comparer) compareOnce(ctx context.Context, order comparison, twoChains *bool) (_ SnapshotMap, err error) {
	if err := cr.term.Enter(); err != nil {
		return SnapshotMap{}, err
	}
	defer cr.term.Exit(&err)
	var base *versionCursor
	if order.base != nil {
		if base, err = order.base(ctx); err != nil {
			return SnapshotMap{}, cr.blameBase(ctx, err)
		}
		defer base.close()
	}
	file, err := order.file(ctx)
	if err != nil {
		return SnapshotMap{}, err
	}
	defer file.close()
	if err := base.awaitMap(ctx); err != nil {
		return SnapshotMap{}, cr.blameBase(ctx, err)
	}
	if err := file.awaitMap(ctx); err != nil {
		return SnapshotMap{}, err
	}
	release, err := cr.takeComparisonSlot(ctx, file.id)
	if err != nil {
		return SnapshotMap{}, err
	}
	defer release()
	*twoChains = base != nil && base.view != nil && file.view != nil && !file.view.Related(base.view)
	m, err := mapCursors(ctx, file, base, order, cr.MaxRanges)
	if base == nil {
		return m, err
	}
	if err == nil && order.allowForResize {
		m.AllowForResize(file.size, base.size)
	}
	return m, cr.blameBase(ctx, err) // versions of one chain share their layers, so either cursor may meet the base's
}

// takeComparisonSlot waits for a slot. That counts as progress on the file while the running comparisons advance.
func (cr *Comparer) takeComparisonSlot(ctx context.Context, file protocol.ImageID) (release func(), err error) {
	defer cr.vol.Steps.JoinComparisonQueue(file)()
	return cr.term.TakeSlot(ctx, cr.slots)
}

// mapCursors walks both versions to their ends. base may be nil. All beyond the shorter version counts as changed.
func mapCursors(ctx context.Context, file, base *versionCursor, order comparison, maxRanges int) (m SnapshotMap, _ error) {
	end, shorterEnd := file.end(), file.end()
	if base != nil {
		end = max(end, base.end())
		shorterEnd = min(shorterEnd, base.end())
	}
	filter := dataFilter{unit: order.dataUnit}
	guide := newChangeGuide(file, base, order, shorterEnd)
	for off := int64(0); off < end; {
		part, mayDiffer, err := guide.next(ctx, layout.Range{Off: off, Len: end - off})
		if err != nil {
			return SnapshotMap{}, err
		}
		if part.Off > off {
			filter.undecided = nil
			off = part.Off
		}
		after, err := file.at(ctx, part)
		before := after
		if err == nil && base != nil && mayDiffer {
			before, err = base.at(ctx, part)
		}
		if err != nil {
			return SnapshotMap{}, err
		}
		known, knownEnd := order.alsoChanged.At(off)
		next := min(before.End(), after.End(), part.End(), knownEnd)
		before = before.Clip(off, next)
		after = after.Clip(off, next)
		changed := known || base != nil && mayDiffer && !sameContent(before, after)
		if changed {
			m.Changes = appendChange(m.Changes, Change{after.Range(), before.State.Zero()})
		}
		if !order.changesOnly {
			isData := off < file.end() && !after.State.Zero()
			m.Data = filter.add(m.Data, after.Range(), isData, changed || next == shorterEnd) // a resize changes that end
		}
		if err := m.reserve(order.memory, maxRanges); err != nil {
			return SnapshotMap{}, err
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
