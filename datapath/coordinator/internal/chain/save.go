package chain

import (
	"context"
	"errors"
	"os"
	"slices"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// saveUnits durably puts claimed units into the layer f. Nobody changes their content meanwhile.
func (w *Writer) saveUnits(f *os.File, runs []layout.Range, by saveMethod, policy CommitPolicy) error {
	fs := w.chain.store.fs
	var data []layout.Range
	for _, run := range runs {
		parts, holes, err := w.mapBase(run)
		if err != nil {
			return err
		}
		data = append(data, parts...)
		for _, hole := range holes {
			if err := errors.Join(filesystem.AsReadError(fs.ConfirmZeroes(w.base, hole)), w.saveHoles(f, hole)); err != nil {
				return err
			}
		}
	}
	if len(data) == 0 {
		return nil
	}
	commit, withdraw := policy(runs[0])
	defer withdraw()
	if err := by(w.base, f, data); err != nil {
		return err
	}
	fs.CrashPoint("old data written")
	return commit()
}

// mapBase divides r into the parts in which base has data and those in which it reads as zeroes.
func (w *Writer) mapBase(r layout.Range) (data, holes []layout.Range, err error) {
	extents, err := filesystem.Extents(w.base, r)
	if err == nil {
		extents, err = layout.Tile(r, extents)
	}
	if err != nil {
		return nil, nil, filesystem.AsReadError(err)
	}
	for _, e := range extents {
		if e.State.Zero() {
			holes = layout.AppendRange(holes, e.Range())
		} else {
			data = layout.AppendRange(data, e.Range())
		}
	}
	return data, holes, nil
}

// saveHoles durably writes the pages of the bitmap that cover r. A page gets all of its holes at once, so a thin image
// needs one commit for each page, and no space for its holes.
func (w *Writer) saveHoles(f *os.File, r layout.Range) error {
	w.layerMu.Lock()
	defer w.layerMu.Unlock()
	for page := w.pageAt(r.Off); page <= w.pageAt(r.End()-1); page++ {
		if done, _ := w.holesSaved.run(page, page+1); done {
			continue
		}
		holes, err := w.unsavedHoles(w.covered(page))
		if err != nil {
			return err
		}
		content := filesystem.AlignedBuffer(int(w.block))
		for _, hole := range holes {
			w.setHoles(content, hole)
		}
		w.chain.store.fs.Allocate(func() { err = filesystem.WriteFull(int(f.Fd()), content, w.offsetOf(page), false) })
		if err == nil {
			w.chain.store.fs.CrashPoint("holes written")
			err = filesystem.SyncData(f)
		}
		if err != nil {
			return err
		}
		w.holesSaved.add(page, page+1)
		w.markUnclaimed(holes)
	}
	return nil
}

// unsavedHoles returns the holes that base has had in r since the Writer began. A unit is saved before an UNMAP makes a
// hole in it, so the saved units are looked up after the extents. No other hole is filled before its page is saved.
func (w *Writer) unsavedHoles(r layout.Range) (holes []layout.Range, err error) {
	_, all, err := w.mapBase(r)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	for _, hole := range all {
		holes = append(holes, w.unsavedIn(hole)...)
	}
	w.mu.Unlock()
	for _, hole := range holes {
		if err := w.chain.store.fs.ConfirmZeroes(w.base, hole); err != nil {
			return nil, filesystem.AsReadError(err)
		}
	}
	return holes, nil
}

// markUnclaimed counts the units within the ranges as saved. It leaves out claimed units: a write could change such a unit
// before its claimant has looked at it, which would then save the new data.
func (w *Writer) markUnclaimed(ranges []layout.Range) {
	w.mu.Lock()
	defer w.mu.Unlock()
	isClaimed := func(r layout.Range) bool {
		return slices.ContainsFunc(w.claims, func(k *unitClaim) bool { return k.overlaps(r) })
	}
	for _, r := range ranges {
		first, end := (r.Off+w.unit-1)/w.unit, r.End()/w.unit
		if !isClaimed(r) {
			w.saved.add(first, end)
			continue
		}
		for unit := first; unit < end; unit++ {
			if !isClaimed(layout.Range{Off: unit * w.unit, Len: w.unit}) {
				w.saved.add(unit, unit+1)
			}
		}
	}
}

// stepExtents is the number of extents that long work handles at once.
const stepExtents = 256

// SaveData is Save for a change that leaves the holes of r as they are. The caller has r exclusively. If clone is set, it
// shares the units within r with the layer instead of copying them, also if it then fails.
func (w *Writer) SaveData(ctx context.Context, r layout.Range, clone bool, policy CommitPolicy) error {
	if !w.Needs(r) {
		return nil
	}
	st, err := filesystem.StatAt(int(w.base.Fd()), "", "")
	if err != nil {
		return err
	}
	r = r.Intersect(layout.Range{Len: st.Size})
	var inner layout.Range
	if clone {
		inner.Off = layout.Range{Len: r.Off}.Align(w.unit).Len
		inner.Len = max(0, r.End()/w.unit*w.unit-inner.Off)
		if r.End() == st.Size { // the caller has all that exists of the last unit
			inner.Len = max(0, r.End()-inner.Off)
		}
	}
	confirmed := r.Off
	for rest := r; rest.Len > 0; {
		extents, front, err := filesystem.FirstExtents(w.base, rest, stepExtents)
		if err != nil {
			return filesystem.AsReadError(err)
		}
		var data []layout.Range
		for _, e := range slices.DeleteFunc(extents, func(e layout.Extent) bool { return e.State.Zero() }) {
			part := e.Range().Intersect(r)
			if err := w.confirmHole(confirmed, part.Off); err != nil {
				return err
			}
			confirmed = part.End()
			data = layout.AppendRange(data, part)
		}
		if err := w.saveParts(data, inner, policy); err != nil {
			return err
		}
		if rest = from(rest, front.End()); rest.Len > 0 {
			if err := w.chain.store.host.Step(ctx); err != nil {
				return err
			}
		}
	}
	return w.confirmHole(confirmed, r.End())
}

// confirmHole checks a range that is not saved because FIEMAP shows no data there.
func (w *Writer) confirmHole(off, end int64) error {
	return filesystem.AsReadError(w.chain.store.fs.ConfirmZeroes(w.base, layout.Range{Off: off, Len: end - off}))
}

// saveParts clones what lies in inner, and copies the rest.
func (w *Writer) saveParts(data []layout.Range, inner layout.Range, policy CommitPolicy) error {
	var cloned []layout.Range
	for _, r := range data {
		if part := r.Intersect(inner); w.Needs(part) {
			cloned = append(cloned, part)
		}
	}
	if len(cloned) > 0 {
		if err := w.save(cloned, w.cloneWholeBlocks, w.commitAlone); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(data, w.Needs) {
		return nil
	}
	return w.save(data, w.chain.store.host.Copy, policy)
}

// cloneWholeBlocks is a saveMethod that shares the blocks. It copies a partial last block, which XFS cannot share.
func (w *Writer) cloneWholeBlocks(source, target *os.File, ranges []layout.Range) error {
	st, err := filesystem.StatAt(int(source.Fd()), "", "")
	if err != nil {
		return err
	}
	end := st.Size / w.block * w.block
	var whole, rest []layout.Range
	for _, r := range ranges {
		if part := r.Intersect(layout.Range{Len: end}); part.Len > 0 {
			whole = append(whole, part)
		}
		if r.End() > end {
			rest = append(rest, from(r, max(r.Off, end)))
		}
	}
	if err := w.chain.store.clone(source, target, whole); err != nil || len(rest) == 0 {
		return err
	}
	return w.chain.store.host.Copy(source, target, rest)
}

// clone makes target share the blocks of the ranges.
func (s *Store) clone(source, target *os.File, ranges []layout.Range) (err error) {
	for _, r := range ranges {
		s.fs.Allocate(func() { err = s.fs.CloneOver(target, source, r) })
		if err != nil {
			return err
		}
	}
	return nil
}
