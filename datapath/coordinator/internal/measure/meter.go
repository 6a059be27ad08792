package measure

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/pace"
)

// Lists and the status measure snapshots only within an extentBudget, and never start more. Beyond that budget they
// repeat what the last MeasureSnapshots of the term has found.

// The size of an extentBudget.
const (
	QuickExtents = 16384
	QuickFiles   = 2048
	quickPage    = 256 // extents that are read between two looks at the budget

	// XFS looks each extent up in its tree of reference counts, which may take a disk read for each. So time
	// counts too, but only after timelessExtents: the figures of small images do not depend on the load.
	quickTime       = 500 * time.Millisecond
	timelessExtents = 1024
)

// Rate is how many extents MeasureSnapshots reads in a second. That takes about half of a core.
const Rate = 250_000

// measurementSlot lets one MeasureSnapshots run in this process at a time.
var measurementSlot = make(chan struct{}, 1)

var errOverBudget = errors.New("too many extents to read at once")

// Host knows the open images, and empties the trash.
type Host interface {
	IsOpen(id protocol.ImageID) bool
	// EmptyTrashSoon does not block.
	EmptyTrashSoon()
}

// Meter measures the snapshots of a volume. Its methods are safe for concurrent use.
type Meter struct {
	vol       *mounted.Volume
	fs        *filesystem.Mount
	term      *term.Term
	maps      *extentmap.Reader
	host      Host
	lastSpace atomic.Pointer[HeldSpace] // the result of the last MeasureSnapshots
}

// New returns the Meter of a volume.
func New(vol *mounted.Volume, maps *extentmap.Reader, host Host) *Meter {
	return &Meter{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, host: host}
}

// extentBudget bounds the work of a call that must answer at once.
type extentBudget struct {
	files, extents int // spent
	deadline       time.Time
}

func newExtentBudget() *extentBudget { return &extentBudget{deadline: time.Now().Add(quickTime)} }

// admit counts a file without reading its extent map. It returns errOverBudget if that map is too large.
func (b *extentBudget) admit(m *filesystem.Mount, f *os.File) error {
	b.files++
	if err := b.spend(0); err != nil {
		return err
	}
	many, err := m.HasManyExtents(f)
	if many {
		return errOverBudget
	}
	return filesystem.AsReadError(err)
}

// spend counts extents that were read. These can be far more than a map has entries, since XFS splits an entry
// wherever a part of it is shared.
func (b *extentBudget) spend(extents int) error {
	b.extents += extents
	if b.files > QuickFiles || b.extents > QuickExtents || b.extents > timelessExtents && time.Now().After(b.deadline) {
		return errOverBudget
	}
	return nil
}

// HeldSpace is what the snapshots of a volume hold. I/O goes on during a measurement, so it is of no single instant.
type HeldSpace struct {
	Measured time.Time        // when the measurement began; zero if there is none
	Cached   bool             // that measurement was an earlier call's
	Total    int64            // bytes that deleting all snapshots would free
	Alone    map[string]int64 // by group, the bytes that deleting only that group would free; later groups are missing

	groupOf   map[protocol.ImageID]string // of all images of snapshots that were measured
	exclusive map[protocol.ImageID]int64  // of the finished images of snapshots
}

// appliesTo reports whether all measured snapshots still exist, and in the same groups.
func (held *HeldSpace) appliesTo(groups map[string][]protocol.Snapshot) bool {
	found := 0
	for name, group := range groups {
		for _, s := range group {
			if was, measured := held.groupOf[s.ID]; measured && was == name {
				found++
			}
		}
	}
	return found == len(held.groupOf)
}

// SnapshotSpace measures the groups of snapshots if the volume has few extents. Otherwise it returns the last result
// of MeasureSnapshots if none of those snapshots is gone, or else the zero value.
func (mt *Meter) SnapshotSpace(
	ctx context.Context, groups map[string][]protocol.Snapshot,
) (held HeldSpace, err error) {
	if err := mt.term.Enter(); err != nil {
		return HeldSpace{}, err
	}
	defer mt.term.Exit(&err)
	if held, err = mt.MeasureWithin(ctx, groups, quickTime); !errors.Is(err, errOverBudget) {
		return held, err
	}
	if last := mt.lastSpace.Load(); last != nil && last.appliesTo(groups) {
		held = *last
		held.Cached = true
	}
	return held, nil
}

// MeasureWithin measures within an extentBudget with that time, and fails beyond it. The caller is a call of the term.
func (mt *Meter) MeasureWithin(
	ctx context.Context, groups map[string][]protocol.Snapshot, limit time.Duration,
) (HeldSpace, error) {
	budget := &extentBudget{deadline: time.Now().Add(limit)}
	scan := spaceScan{meter: mt, page: quickPage, window: scanWindow, budget: budget, spend: budget.spend}
	return scan.run(ctx, groups)
}

// MeasureSnapshots reads the extents of all files at a limited rate, and keeps the result for SnapshotSpace and
// Snapshots. It waits for the measurements of other volumes.
func (mt *Meter) MeasureSnapshots(ctx context.Context, groups map[string][]protocol.Snapshot) (HeldSpace, error) {
	return mt.MeasureInWindows(ctx, groups, scanWindow)
}

// MeasureInWindows is MeasureSnapshots that reads that many extents before it counts their blocks.
func (mt *Meter) MeasureInWindows(
	ctx context.Context, groups map[string][]protocol.Snapshot, window int,
) (held HeldSpace, err error) {
	if err := mt.term.Enter(); err != nil {
		return HeldSpace{}, err
	}
	defer mt.term.Exit(&err)
	release, err := mt.term.TakeSlot(ctx, measurementSlot)
	if err != nil {
		return HeldSpace{}, err
	}
	defer release()
	pacer := pace.New(Rate)
	spend := func(extents int) error { return pacer.Wait(ctx, int64(extents)) }
	scan := spaceScan{meter: mt, page: mounted.ExtentsPerCheck, window: window, spend: spend}
	if held, err = scan.run(ctx, groups); err == nil {
		mt.lastSpace.Store(&held)
	}
	return held, err
}

// ExclusiveCounter returns how many bytes an image of a snapshot shares with no other file.
type ExclusiveCounter func(context.Context, protocol.Snapshot) (int64, error)

// QuickExclusive returns a counter with one extentBudget for all its calls.
func (mt *Meter) QuickExclusive() ExclusiveCounter {
	budget := sync.OnceValue(newExtentBudget) // its time begins after the listing
	return func(ctx context.Context, s protocol.Snapshot) (int64, error) {
		return mt.exclusiveBytes(ctx, s, budget())
	}
}

// ExactExclusive is an ExclusiveCounter that reads all extents.
func (mt *Meter) ExactExclusive(ctx context.Context, s protocol.Snapshot) (n int64, err error) {
	err = mt.visitSnapshot(ctx, s, func(page []layout.Extent) error {
		n += exclusiveIn(page)
		return nil
	})
	return n, err
}

// FillExclusive sets Exclusive of the finished snapshots that users see. Those that it cannot count are unmeasured,
// with the figure of the last measurement. It fails only when ctx or the term ends.
func (mt *Meter) FillExclusive(ctx context.Context, all []protocol.Snapshot, count ExclusiveCounter) error {
	last := mt.lastSpace.Load()
	for i := range all {
		s := &all[i]
		if s.Unfinished || protocol.OwnerOf(s.Name).Hidden {
			continue
		}
		var err error
		if s.CopyBeforeWrite {
			s.Exclusive, err = mt.pointExclusive(s.ID)
		} else {
			s.Exclusive, err = count(ctx, *s)
		}
		if err == nil {
			continue
		}
		if err := mt.term.CheckActive(ctx); err != nil {
			return err
		}
		s.SetUnmeasured()
		if last == nil {
			continue
		}
		if bytes, known := last.exclusive[s.ID]; known {
			s.LastExclusive = bytes
			s.LastMeasured = last.Measured.UnixNano()
		}
	}
	return nil
}

// exclusiveBytes returns how many bytes an image of a snapshot shares with no other file, or errOverBudget.
func (mt *Meter) exclusiveBytes(ctx context.Context, s protocol.Snapshot, b *extentBudget) (n int64, err error) {
	if err := b.spend(0); err != nil {
		return 0, err
	}
	f, _, err := mt.vol.Snapshots.OpenImage(s.Name, s.Path)
	if err != nil {
		return 0, err
	}
	defer func() { _ = f.Close() }()
	if err := b.admit(mt.fs, f); err != nil {
		return 0, err
	}
	before := b.extents
	err = mt.vol.VisitPages(ctx, f, s.Size, quickPage, func(page []layout.Extent) error {
		n += exclusiveIn(page)
		if err := b.spend(len(page)); err != nil || b.extents-before <= filesystem.FewExtents {
			return err
		}
		return errOverBudget // leaves the rest of the budget to other files
	})
	return n, err
}

func isExclusive(e layout.Extent) bool { return e.State != layout.Shared }

func exclusiveIn(extents []layout.Extent) (n int64) {
	for _, e := range extents {
		if isExclusive(e) {
			n += e.Len
		}
	}
	return n
}

// visitSnapshot is VisitPages for a listed image of a snapshot. It waits for the extent map.
func (mt *Meter) visitSnapshot(ctx context.Context, s protocol.Snapshot, visit func([]layout.Extent) error) error {
	f, st, err := mt.vol.Snapshots.OpenImage(s.Name, s.Path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if st.ID != s.ID {
		return fmt.Errorf("image %s: %w: another file has that name now", s.Path, filesystem.ErrNotFound)
	}
	if err := mt.maps.Load(ctx, f); err != nil {
		return err
	}
	return mt.vol.VisitPages(ctx, f, s.Size, mounted.ExtentsPerCheck, visit)
}
