package coordinator

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/aio"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A first write of one block would make an extent of that block. So it fills the aligned allocation
// unit around it: the unit is read, changed and written in one piece, and a file has at most one
// extent per unit.
//
// NeighboursStay: nobody else may write a block between that read and that write. Holders overwrite
// Written blocks without a lock, so a unit is filled only if none of its blocks is Written, may be
// (Withheld), or becomes so at a commit that is still to come (image.unrecorded). All other writes
// come from the image's one writer, or are changes, which wait since a write holds the whole unit.

// allocationUnit returns the present unit in bytes. It is at least a block.
func (c *Coordinator) allocationUnit() int64 {
	unit := c.opts.AllocationUnit()
	if !protocol.IsAllocationUnit(unit) {
		unit = protocol.DefaultAllocationUnit
	}
	return max(unit, c.fs.BlockSize())
}

// unitsAround returns the range that a write of r should hold: its whole units if it may fill or save them,
// or else r. The caller holds mu.
func (im *image) unitsAround(r layout.Range) layout.Range {
	held := r
	if w := im.saver.writer.Load(); w.Needs(r) {
		held = w.Units(r)
	}
	// Where spare blocks spread, a filled unit would be filled again by every write.
	if im.fork.spreading || im.layout.Is(r, layout.State.Writable) {
		return held
	}
	return held.Align(im.c.allocationUnit())
}

// rangeToHold is unitsAround for a caller without mu.
func (im *image) rangeToHold(r layout.Range) layout.Range {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.unitsAround(r)
}

// writeFilling writes a chunk of a batch, and returns the fills that it has tried. What a fill has
// not written is left to a plain write, which needs less space and reads nothing.
func (fw *firstWriter) writeFilling(writes []*mappingWrite, unit int64) (fills []*mappingWrite) {
	dropLate(writes)
	units, shared := fw.claimUnits(writes, unit)
	if len(units) > 0 {
		buf := fw.im.c.fillBuffers.Get()
		defer fw.im.c.fillBuffers.Put(buf)
		fills = fw.readUnits(units, buf.Bytes)
		fw.im.c.fs.CrashPoint("units read")
		fw.im.fills.Begin(shared)
		fills = fw.writeMerged(writes, fills)
		fw.im.fills.End()
	}
	fw.finishPlainly(writes, len(fills) > 0)
	return slices.DeleteFunc(fills, func(f *mappingWrite) bool { return !f.Submitted })
}

// hasRoomForFills reports whether all fills that can run at once fit the volume. A failed fill keeps
// the space that it has got, which the plain write then lacks.
func (c *Coordinator) hasRoomForFills() bool {
	return c.fs.FreeBytes() >= aio.MaxBuffers*aio.BufferSize
}

// describeFailedFills ends the withholding of the failed fills of a committed batch, in the background.
// If a write has failed too, the disk is left alone.
func (fw *firstWriter) describeFailedFills(b writeBatch) {
	failed := mergeWrites(b.fills, layout.Withheld)
	if len(failed) == 0 || len(mergeWrites(b.writes, layout.Withheld)) > 0 {
		return
	}
	fw.im.c.term.Go(func() {
		for _, e := range failed { // after an error it stays withheld
			r := fw.im.pageRange(e.Range())
			_ = fw.im.change(fw.im.c.term.Ctx, r, func() (effect.Kind, error) { return effect.Committed, nil })
		}
	})
}

// fillEdges zeroes the partial, shared blocks at the ends of r as a first write does, with their units.
// It is only a preparation: what fails is left to the unmap of r.
func (im *image) fillEdges(ctx context.Context, r layout.Range) {
	block := im.c.fs.BlockSize()
	for _, at := range [...]int64{r.Off, r.End() - 1} {
		edge := layout.Range{Off: at &^ (block - 1), Len: block}.Intersect(r)
		if edge.Len == block || edge.End() == im.size() {
			continue
		}
		im.mu.Lock()
		fills := im.writer.mayFill(im.unitsAround(edge)) && !im.layout.Is(edge, layout.State.Zero)
		im.mu.Unlock()
		if fills && im.c.hasRoomForFills() {
			_ = im.write(ctx, edge, make([]byte, edge.Len), false, false)
		}
	}
}

// claimUnits returns the units that the writes may fill, and those of them that have shared blocks. It
// adds the writes to unrecorded.
func (fw *firstWriter) claimUnits(writes []*mappingWrite, unit int64) (units, shared []layout.Range) {
	fw.im.mu.Lock()
	defer fw.im.mu.Unlock()
	blocks := layout.Range{Len: fw.im.length &^ (fw.im.c.fs.BlockSize() - 1)}
	for _, w := range writes {
		if len(w.P) == 0 {
			continue
		}
		for _, edge := range [...]int64{w.Off, w.data().End() - 1} {
			u := layout.Range{Off: edge &^ (unit - 1), Len: unit}.Intersect(blocks)
			covers := func(other *mappingWrite) bool { return other.data().Contains(u) }
			if !w.held.Contains(u) || slices.ContainsFunc(writes, covers) ||
				slices.Contains(units, u) || !fw.mayFill(u) {
				continue
			}
			if units = append(units, u); !fw.im.layout.Is(u, layout.State.Zero) {
				shared = append(shared, u)
			}
		}
	}
	for _, w := range writes {
		var r layout.Range
		if len(w.P) > 0 {
			r = w.blocks()
		}
		fw.unrecorded = append(fw.unrecorded, r)
	}
	return units, shared
}

// dropUnrecorded is called when the oldest n unrecorded writes are in the layout.
func (fw *firstWriter) dropUnrecorded(n int) {
	fw.im.mu.Lock()
	defer fw.im.mu.Unlock()
	fw.unrecorded = slices.Delete(fw.unrecorded, 0, n)
}

// mayFill reports whether only the writer can write any block of u. The caller holds image.mu.
func (fw *firstWriter) mayFill(u layout.Range) bool {
	return !fw.im.fork.spreading && !slices.ContainsFunc(fw.unrecorded, u.Overlaps) &&
		fw.im.layout.Is(u, func(s layout.State) bool { return s == layout.Shared || s.Zero() })
}

// readUnits reads the units into buf, and returns a write of each that could be read. Holes are read
// too, so that no neighbour depends on the layout being up to date.
func (fw *firstWriter) readUnits(units []layout.Range, buf []byte) (fills []*mappingWrite) {
	for _, u := range units {
		fills, buf = append(fills, &mappingWrite{P: buf[:u.Len], Off: u.Off}), buf[u.Len:]
	}
	fw.im.c.aios.TransferAll(fw.im.fd(), aio.Read, fills)
	return slices.DeleteFunc(fills, func(f *mappingWrite) bool { return !f.Done })
}

// writeMerged copies the writes into the fills, and writes those and the rest of each write. It marks
// the writes that are complete. It returns the fills without those that only late writes had asked for.
func (fw *firstWriter) writeMerged(writes, fills []*mappingWrite) []*mappingWrite {
	dropLate(writes)
	var pieces []*mappingWrite
	piecesOf := make([][]*mappingWrite, len(writes))
	for i, w := range writes {
		piecesOf[i] = w.mergeInto(fills)
		for _, piece := range piecesOf[i] {
			if !slices.Contains(pieces, piece) {
				piece.Submitted, piece.Done = false, false
				pieces = append(pieces, piece)
			}
		}
	}
	fills = slices.DeleteFunc(fills, func(f *mappingWrite) bool { return !slices.Contains(pieces, f) })
	if len(fills) == 0 {
		return nil
	}
	fw.im.c.aios.TransferAll(fw.im.fd(), aio.Write, pieces)
	for i, w := range writes {
		w.Done = !slices.ContainsFunc(piecesOf[i], func(piece *mappingWrite) bool { return !piece.Done })
		w.partial = !w.Done && slices.ContainsFunc(piecesOf[i], func(piece *mappingWrite) bool { return piece.Done })
	}
	for _, f := range fills {
		if !f.Done {
			f.err = unix.EIO // only that it failed counts
		}
	}
	return fills
}

// mergeInto copies w's edges into the fills that they lie in. It returns those fills, and a write of
// what lies between them. w covers no fill entirely.
func (w *mappingWrite) mergeInto(fills []*mappingWrite) (pieces []*mappingWrite) {
	from, to := w.Off, w.data().End()
	for _, f := range fills {
		part := w.data().Intersect(f.data())
		if part.Len == 0 {
			continue
		}
		copy(f.P[part.Off-f.Off:], w.P[part.Off-w.Off:][:part.Len])
		if pieces = append(pieces, f); part.Off == w.Off {
			from = part.End()
		} else {
			to = part.Off
		}
	}
	if from < to {
		pieces = append(pieces, &mappingWrite{P: w.P[from-w.Off : to-w.Off], Off: from})
	}
	return pieces
}

// writesPerChunk returns how many writes are made at once: the two edges of each fit a fill buffer.
func writesPerChunk(unit int64) int { return int(min(aio.MaxWrites, aio.BufferSize/(2*unit))) }
