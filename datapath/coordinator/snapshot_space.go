package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/pace"
)

// Lists and the status measure snapshots only within an extentBudget, and never start more. Beyond that budget they
// repeat what the last MeasureSnapshots of the term has found.

// The size of an extentBudget.
const (
	quickExtents = 16384
	quickFiles   = 2048
	quickPage    = 256 // extents that are read between two looks at the budget

	// XFS looks each extent up in its tree of reference counts, which may take a disk read for each. So time
	// counts too, but only after timelessExtents: the figures of small images do not depend on the load.
	quickTime       = 500 * time.Millisecond
	timelessExtents = 1024
)

// measureRate is how many extents MeasureSnapshots reads in a second. That takes about half of a core.
const measureRate = 250_000

// measurementSlot lets one MeasureSnapshots run in this process at a time.
var measurementSlot = make(chan struct{}, 1)

var errOverBudget = errors.New("too many extents to read at once")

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
	if b.files > quickFiles || b.extents > quickExtents || b.extents > timelessExtents && time.Now().After(b.deadline) {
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
func (c *Coordinator) SnapshotSpace(
	ctx context.Context, groups map[string][]protocol.Snapshot,
) (held HeldSpace, err error) {
	if err := c.term.Enter(); err != nil {
		return HeldSpace{}, err
	}
	defer c.term.Exit(&err)
	budget := newExtentBudget()
	scan := spaceScan{c: c, page: quickPage, window: scanWindow, budget: budget, spend: budget.spend}
	if held, err = scan.run(ctx, groups); !errors.Is(err, errOverBudget) {
		return held, err
	}
	if last := c.lastSpace.Load(); last != nil && last.appliesTo(groups) {
		held = *last
		held.Cached = true
	}
	return held, nil
}

// MeasureSnapshots reads the extents of all files at a limited rate, and keeps the result for SnapshotSpace and
// Snapshots. It waits for the measurements of other volumes.
func (c *Coordinator) MeasureSnapshots(ctx context.Context, groups map[string][]protocol.Snapshot) (HeldSpace, error) {
	return c.measureSnapshots(ctx, groups, scanWindow)
}

func (c *Coordinator) measureSnapshots(
	ctx context.Context, groups map[string][]protocol.Snapshot, window int,
) (held HeldSpace, err error) {
	if err := c.term.Enter(); err != nil {
		return HeldSpace{}, err
	}
	defer c.term.Exit(&err)
	release, err := c.term.TakeSlot(ctx, measurementSlot)
	if err != nil {
		return HeldSpace{}, err
	}
	defer release()
	pacer := pace.New(measureRate)
	spend := func(extents int) error { return pacer.Wait(ctx, int64(extents)) }
	scan := spaceScan{c: c, page: mounted.ExtentsPerCheck, window: window, spend: spend}
	if held, err = scan.run(ctx, groups); err == nil {
		c.lastSpace.Store(&held)
	}
	return held, err
}

// exclusiveCounter returns how many bytes an image of a snapshot shares with no other file.
type exclusiveCounter func(context.Context, protocol.Snapshot) (int64, error)

// quickExclusive returns a counter with one extentBudget for all its calls.
func (c *Coordinator) quickExclusive() exclusiveCounter {
	budget := sync.OnceValue(newExtentBudget) // its time begins after the listing
	return func(ctx context.Context, s protocol.Snapshot) (int64, error) {
		return c.exclusiveBytes(ctx, s, budget())
	}
}

func (c *Coordinator) exactExclusive(ctx context.Context, s protocol.Snapshot) (n int64, err error) {
	err = c.visitSnapshot(ctx, s, func(page []layout.Extent) error {
		n += exclusiveIn(page)
		return nil
	})
	return n, err
}

// fillExclusive sets Exclusive of the finished snapshots that users see. Those that it cannot count are unmeasured, with
// the figure of the last measurement. It fails only when ctx or the term ends.
func (c *Coordinator) fillExclusive(ctx context.Context, all []protocol.Snapshot, count exclusiveCounter) error {
	last := c.lastSpace.Load()
	for i := range all {
		s := &all[i]
		if s.Unfinished || protocol.OwnerOf(s.Name).Hidden {
			continue
		}
		var err error
		if s.CopyBeforeWrite {
			s.Exclusive, err = c.pointExclusive(s.ID)
		} else {
			s.Exclusive, err = count(ctx, *s)
		}
		if err == nil {
			continue
		}
		if err := c.term.CheckActive(ctx); err != nil {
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
func (c *Coordinator) exclusiveBytes(ctx context.Context, s protocol.Snapshot, b *extentBudget) (n int64, err error) {
	if err := b.spend(0); err != nil {
		return 0, err
	}
	f, _, err := c.vol.Snapshots.OpenImage(s.Name, s.Path)
	if err != nil {
		return 0, err
	}
	defer func() { _ = f.Close() }()
	if err := b.admit(c.fs, f); err != nil {
		return 0, err
	}
	before := b.extents
	err = c.vol.VisitPages(ctx, f, s.Size, quickPage, func(page []layout.Extent) error {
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
func (c *Coordinator) visitSnapshot(ctx context.Context, s protocol.Snapshot, visit func([]layout.Extent) error) error {
	f, st, err := c.vol.Snapshots.OpenImage(s.Name, s.Path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if st.ID != s.ID {
		return fmt.Errorf("image %s: %w: another file has that name now", s.Path, ErrNotFound)
	}
	if err := c.maps.Load(ctx, f); err != nil {
		return err
	}
	return c.vol.VisitPages(ctx, f, s.Size, mounted.ExtentsPerCheck, visit)
}
