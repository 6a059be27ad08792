package chain

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Writer saves the old content of an open image, in whole units, from one snapshot or opening to the next. Its layer is
// made at the first change. A nil Writer stands for an image without a chain. It is safe for concurrent use.
//
// Its caller holds a range of the image from before it asks the Writer until its change has ended, and replaces the
// Writer only with all of the image held. Otherwise a late save could put data from after a snapshot into an older layer.
type Writer struct {
	chain *chain
	base  *os.File
	unit  int64
	bitmapLayout

	skippedFrom atomic.Int64 // the number of the oldest layer that SkipSaved has read, plus 1

	layerMu    sync.Mutex // held while the layer is made and while holes are saved; guards holesSaved
	holesSaved unitSet    // pages

	mu     sync.Mutex // guards the fields below; no other lock is taken under it
	file   *os.File   // of the layer; nil until that is durable
	number int64
	saved  unitSet
	claims []*unitClaim
}

// unitClaim is a set of units that one caller is saving.
type unitClaim struct {
	runs []layout.Range
	done chan struct{}
}

func (k *unitClaim) overlaps(r layout.Range) bool { return slices.ContainsFunc(k.runs, r.Overlaps) }

// NewWriter returns the Writer for the image id of that size, or nil if it has no chain. base must stay open until Close.
// unit is a power of 2, and at least a block and a page of memory.
func (s *Store) NewWriter(id protocol.ImageID, base *os.File, size, unit int64) (*Writer, error) {
	if s.find(id) == nil && s.Has(id) { // the list of chains cannot be read
		if st, err := filesystem.DescribeAt(base, "", ""); err != nil || st.Links == 1 {
			return nil, err
		}
	}
	ch := s.lockForChange(id)
	if ch == nil {
		return nil, nil
	}
	defer ch.mu.Unlock()
	if Retry(ch.load) != nil && !ch.overflow.exists {
		s.host.CleanupDue(id) // it reports the error, and repeats the load
	}
	ch.noteInUse()
	return ch.newWriter(base, size, unit), nil
}

// NewWriter returns the Writer that follows the point's instant.
func (p *Pending) NewWriter(base *os.File, unit int64) *Writer {
	return p.point.chain.newWriter(base, p.size, unit)
}

func (ch *chain) newWriter(base *os.File, size, unit int64) *Writer {
	span := layout.Range{Len: size}.Align(unit).Len
	return &Writer{chain: ch, base: base, unit: unit, bitmapLayout: ch.bitmapLayoutOf(layer{span: span})}
}

// Close ends the Writer, which must be idle.
func (w *Writer) Close() {
	if w == nil {
		return
	}
	w.mu.Lock()
	f := w.file
	w.file = nil
	w.saved = unitSet{} // an idle View keeps the Writer alive
	w.mu.Unlock()
	if f != nil {
		_ = f.Close() // all that counts has been committed
		w.chain.sealLayer(w.number)
		w.chain.store.host.CleanupDue(w.chain.id)
	}
}

// Obsolete reports whether no snapshot needs the Writer any more.
func (w *Writer) Obsolete() bool { return w == nil || w.chain.dropped.Load() }

// LostItsPoint reports, once, that the snapshot before the Writer's layer has been deleted while an older one remains. A
// merge could free a part of the layer, but only after Close.
func (w *Writer) LostItsPoint() bool {
	if w.Obsolete() {
		return false
	}
	w.chain.mu.Lock()
	defer w.chain.mu.Unlock()
	lost := w.chain.activeLostPoint
	w.chain.activeLostPoint = false
	return lost
}

// Memory returns about how many bytes the Writer takes.
func (w *Writer) Memory() int64 {
	if w == nil {
		return 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.saved.memory()
}

// Units widens r to the units that a Save of r saves.
func (w *Writer) Units(r layout.Range) layout.Range { return r.Align(w.unit) }

// Needs reports whether a change of r has to wait for Save. It does not block.
func (w *Writer) Needs(r layout.Range) bool {
	if w.Obsolete() || r.Len <= 0 {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	saved, end := w.runAt(r)
	return !saved || end < r.End()
}

// runAt reports whether the start of r may be changed, and up to where in r that stays so. What lies beyond the span
// needs only the layer, whose name records the span. The caller holds mu.
func (w *Writer) runAt(r layout.Range) (saved bool, end int64) {
	if w.file == nil || r.Off >= w.span {
		return w.file != nil, r.End()
	}
	units := w.Units(r.Intersect(layout.Range{Len: w.span}))
	saved, end = w.saved.run(units.Off/w.unit, units.End()/w.unit)
	if end *= w.unit; saved && end == w.span {
		return true, r.End()
	}
	return saved, min(end, r.End())
}

// layerAt is layerReader.at from memory, for a range that a reader has found in no earlier layer. A saved unit counts
// as Shared even if it had holes, which read as zeroes in the layer's file (DataAndHolesAgree). A unit that is being
// saved counts as absent, since base still has it. The extent is empty unless the Writer has its file: Close frees the
// bits before it seals the layer, and a saved unit must not pass for absent meanwhile.
func (w *Writer) layerAt(r layout.Range) layout.Extent {
	if r.Off >= w.span {
		return layout.Extent{FileOff: r.Off, Len: r.Len, State: layout.Hole}
	}
	units := w.Units(r.Intersect(layout.Range{Len: w.span}))
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.file == nil {
		return layout.Extent{FileOff: r.Off, State: absent}
	}
	saved, end := w.saved.run(units.Off/w.unit, units.End()/w.unit)
	e := layout.Extent{FileOff: r.Off, Len: min(end*w.unit, r.End()) - r.Off, State: absent}
	if saved {
		e.State = layout.Shared
	}
	return e
}

// maxSplits bounds the extents that one call of Restrict adds, and so its time.
const maxSplits = 1 << 15

// Restrict returns extents with the written blocks that have yet to be saved as Shared. It may return saved blocks as
// Shared too. It does not block.
func (w *Writer) Restrict(extents []layout.Extent) []layout.Extent {
	if w.Obsolete() {
		return extents
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	out := make([]layout.Extent, 0, len(extents))
	for _, e := range extents {
		for e.State == layout.Written && e.Len > 0 {
			saved, end := false, e.End()
			if len(out) < len(extents)+maxSplits {
				saved, end = w.runAt(e.Range())
			}
			part := e.Clip(e.FileOff, end)
			if !saved {
				part.State = layout.Shared
			}
			out = append(out, part)
			e = e.Clip(end, e.End())
		}
		if e.Len > 0 {
			out = append(out, e)
		}
	}
	return out
}

// Save durably saves the units of the ranges by copying them, unless that has been done. After an error a part may be saved.
func (w *Writer) Save(ranges ...layout.Range) error {
	if !slices.ContainsFunc(ranges, w.Needs) {
		return nil
	}
	return w.save(ranges, w.chain.store.host.Copy, w.commitAlone)
}

// Commit makes all that has been written to the layer durable. It may be called only during a save.
func (w *Writer) Commit() error { return filesystem.SyncData(w.layerFile()) }

// CommitPolicy lets saves share a call of Commit. It is called before data is put into the layer, with a range that no
// other save has. The save then calls commit unless it has failed, and withdraw in any case.
type CommitPolicy func(claimed layout.Range) (commit func() error, withdraw func())

func (w *Writer) commitAlone(layout.Range) (commit func() error, withdraw func()) {
	return w.Commit, func() {}
}

// saveMethod puts ranges of one file into another.
type saveMethod func(from, to *os.File, ranges []layout.Range) error

func (w *Writer) save(ranges []layout.Range, by saveMethod, policy CommitPolicy) error {
	f, err := w.openLayer()
	if errors.Is(err, errDropped) {
		return nil
	}
	if err != nil {
		return err
	}
	ranges = w.mergeUnits(ranges)
	for {
		mine, others := w.claim(ranges)
		if mine != nil {
			err := w.saveUnits(f, mine.runs, by, policy)
			if w.release(mine, err == nil); err != nil {
				return err
			}
		}
		if others == nil {
			return nil
		}
		<-others.done
	}
}

// mergeUnits returns the units of the ranges within the span, sorted and without overlaps.
func (w *Writer) mergeUnits(ranges []layout.Range) (merged []layout.Range) {
	byOffset := func(a, b layout.Range) int { return cmp.Compare(a.Off, b.Off) }
	for _, r := range slices.SortedFunc(slices.Values(ranges), byOffset) {
		if r = r.Intersect(layout.Range{Len: w.span}); r.Len > 0 {
			merged = layout.AppendRange(merged, w.Units(r))
		}
	}
	return merged
}

// openLayer returns the layer's file, and makes it if necessary.
func (w *Writer) openLayer() (*os.File, error) {
	if f := w.layerFile(); f != nil {
		return f, nil
	}
	w.layerMu.Lock()
	defer w.layerMu.Unlock()
	if f := w.layerFile(); f != nil {
		return f, nil
	}
	f, l, err := w.chain.addLayer(w)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.file = f
	w.number = l.first
	return f, nil
}

func (w *Writer) layerFile() *os.File {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.file
}

// claim claims the unsaved units of the ranges that nobody else is saving. others is one of the claims that it has met.
func (w *Writer) claim(ranges []layout.Range) (mine, others *unitClaim) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var runs []layout.Range
	for _, r := range ranges {
		for _, run := range w.unsavedIn(r) {
			if i := slices.IndexFunc(w.claims, func(k *unitClaim) bool { return k.overlaps(run) }); i >= 0 {
				others = w.claims[i]
			} else {
				runs = append(runs, run)
			}
		}
	}
	if len(runs) > 0 {
		mine = &unitClaim{runs: runs, done: make(chan struct{})}
		w.claims = append(w.claims, mine)
	}
	return mine, others
}

// unsavedIn returns the parts of r that have yet to be saved. The caller holds mu.
func (w *Writer) unsavedIn(r layout.Range) (parts []layout.Range) {
	for r.Len > 0 {
		saved, end := w.runAt(r)
		if !saved {
			parts = append(parts, layout.Range{Off: r.Off, Len: end - r.Off})
		}
		r = from(r, end)
	}
	return parts
}

// from returns r from off on.
func from(r layout.Range, off int64) layout.Range { return layout.Range{Off: off, Len: r.End() - off} }

func (w *Writer) release(k *unitClaim, saved bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, run := range k.runs {
		if saved {
			w.saved.add(run.Off/w.unit, run.End()/w.unit)
		}
	}
	w.claims = slices.DeleteFunc(w.claims, func(other *unitClaim) bool { return other == k })
	close(k.done)
}
