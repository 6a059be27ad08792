package coordinator

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/aio"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/uring"
)

// mappingWrite is a write of whole blocks to an image's file that may change its mapping: it
// allocates, converts or unshares blocks.
type mappingWrite struct {
	aio.Transfer              // without data, it only commits earlier changes
	held         layout.Range // what the caller holds of the image, if that is more than the write: see unit.go
	wait         changeWait
	end          func(error) // called once, on any goroutine; nil means durable
	err          error

	partial bool // it was split, and a piece is written
}

// errPartlyWritten accompanies the error of a write of which a piece is stored.
var errPartlyWritten = errors.New("a part is written")

// data returns the range of p.
func (w *mappingWrite) data() layout.Range { return layout.Range{Off: w.Off, Len: int64(len(w.P))} }

// blocks returns all that the write may change, with the units that it may fill.
func (w *mappingWrite) blocks() layout.Range { return cmp.Or(w.held, w.data()) }

// holdsMore reports whether the write may change more than its own blocks.
func (w *mappingWrite) holdsMore() bool { return w.blocks() != w.data() }

// forgoFills keeps the write from filling units.
func (w *mappingWrite) forgoFills() { w.held = layout.Range{} }

// writeQueue batches an image's mappingWrites so that one fdatasync commits many. Writes that
// arrive while a batch is written form the next batch. All that is written during a commit shares
// the next one, so the writer never waits for the committer. The callers' limits bound both lists.
// A second writer gains nothing: XFS allocates under a lock of the file.
type writeQueue struct {
	mu         sync.Mutex // guards the fields below
	next       []*mappingWrite
	writing    bool // a goroutine is in writeBatches
	sweepDue   bool // see scheduleSweep
	written    writeBatch
	committing bool // a goroutine is in commitBatches
}

// writeBatch holds writes that have been written and are not committed yet.
type writeBatch struct {
	writes   []*mappingWrite
	fills    []*mappingWrite // of units around them; their buffers are not valid any more
	reserved []layout.Range  // allocated around them
}

// enqueueWrite starts w. The caller holds its range, at least shared, until w.end is called.
func (im *image) enqueueWrite(w *mappingWrite) {
	q := &im.firstWrites
	q.mu.Lock()
	defer q.mu.Unlock()
	q.next = append(q.next, w)
	if q.writing {
		q.scheduleSweep()
		return
	}
	q.writing = true
	im.c.term.Go(im.writeBatches)
	uring.Delegate()
}

// writeAndCommit writes whole blocks and waits until they and all earlier changes are durable. It may
// fill the units in held, which the caller holds.
func (im *image) writeAndCommit(p []byte, off int64, held layout.Range) error {
	return im.writeInTime(changeWait{}, p, off, held)
}

// writeInTime is writeAndCommit for a caller that only shares the range, so that a newer write may
// overtake this one. It fails with errWriteWaited if wait is over before the write begins.
func (im *image) writeInTime(wait changeWait, p []byte, off int64, held layout.Range) error {
	if !filesystem.IsAligned(p) {
		p = filesystem.AlignedCopy(p)
	}
	done := make(chan error, 1)
	im.enqueueWrite(&mappingWrite{P: p, Off: off, held: held, wait: wait, end: func(err error) { done <- err }})
	return <-done
}

// commit makes all earlier changes durable.
func (im *image) commit() error { return im.writeAndCommit(nil, 0, layout.Range{}) }

// writeBatches writes batches until the queue is empty. It commits the last one itself, which
// spares a lone write a change of goroutine.
func (im *image) writeBatches() {
	var done writeBatch
	for {
		next, commit := im.firstWrites.advance(done)
		if len(next) == 0 {
			if commit {
				im.commitBatches()
			}
			return
		}
		if commit {
			im.c.term.Go(im.commitBatches)
		}
		done = im.writeBatch(next)
	}
}

// maxImbalance is by how many writes a batch may exceed the one before it. A host with a fixed queue
// depth keeps two batches going, and only if they are alike does one's commit overlap the other's
// writes.
const maxImbalance = 12

// advance queues a written batch for its commit, and returns the next writes. Without any, the
// caller is no longer the writer. If commit is set, it has to run commitBatches.
func (q *writeQueue) advance(done writeBatch) (next []*mappingWrite, commit bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.written.writes = append(q.written.writes, done.writes...)
	q.written.fills = append(q.written.fills, done.fills...)
	q.written.reserved = append(q.written.reserved, done.reserved...)
	commit = !q.committing && len(q.written.writes) > 0
	q.committing = q.committing || commit
	n := len(q.next)
	if n > len(done.writes)+maxImbalance {
		n = (n + len(done.writes)) / 2
	}
	next, q.next = q.next[:n], slices.Clone(q.next[n:])
	q.writing = n > 0
	return next, commit
}

// takeWritten returns what waits for a commit. If that is empty, the committer must exit.
func (q *writeQueue) takeWritten() (b writeBatch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	b, q.written = q.written, writeBatch{}
	q.committing = len(b.writes) > 0
	return b
}

// commitBatches commits until nothing written is left.
func (im *image) commitBatches() {
	for b := im.firstWrites.takeWritten(); len(b.writes) > 0; b = im.firstWrites.takeWritten() {
		im.commitBatch(b)
	}
}

// writeBatch performs writes and does not commit them.
func (im *image) writeBatch(writes []*mappingWrite) writeBatch {
	b := writeBatch{writes: writes}
	for _, w := range writes {
		im.auditUngranted(w.blocks())
	}
	if slices.ContainsFunc(writes, (*mappingWrite).holdsMore) && !im.c.hasRoomForFills() {
		for _, w := range writes {
			w.forgoFills()
		}
	}
	im.refuseBelowFloor(writes)
	im.saveBatch(writes)
	im.preserveAndWrite(writes, func() {
		dropLate(writes)
		im.c.fs.Allocate(func() { b.reserved = im.preallocate(writes) })
		unit := im.c.allocationUnit()
		for some := range slices.Chunk(writes, writesPerChunk(unit)) {
			b.fills = append(b.fills, im.writeClaimed(some, unit)...)
		}
	})
	return b
}

// commitBatch makes a batch durable with one call and completes each of its writes.
func (im *image) commitBatch(b writeBatch) {
	im.c.fs.CrashPoint("batch written")
	err := im.c.claims.Commit(im.id, im.file)
	all := slices.Concat(b.writes, b.fills)
	for _, w := range all {
		if w.err == nil {
			w.err = err
		}
	}
	im.recordWritten(all, b.reserved)
	im.dropUnrecorded(len(b.writes))
	im.describeFailedFills(b)
	for _, w := range b.writes {
		w.end(w.err)
	}
}

// finishPlainly performs the writes that are not done, unless they are late, and records the result of
// each. If begun is set, parts of them may have been written.
func (im *image) finishPlainly(writes []*mappingWrite, begun bool) {
	if !begun {
		dropLate(writes)
		if begun = len(writes) > 1; begun {
			im.c.aios.TransferAll(im.fd(), aio.Write, writes)
		}
	}
	for _, w := range writes {
		switch {
		case w.Done || len(w.P) == 0:
		case begun && w.wait.over(): // a part may be written, so it counts as failed
			w.err = errWriteWaited
		default: // a plain write finishes it or yields the error
			w.err = filesystem.WriteFull(im.fd(), w.P, w.Off, false)
		}
		if w.err != nil && w.partial {
			w.err = fmt.Errorf("%w: %w", errPartlyWritten, w.err)
		}
	}
}

// preallocation is how much is allocated at least in a hole. That makes the next first writes
// nearby cheaper and the image less fragmented. Unwritten blocks read as zeroes.
const preallocation = 256 << 10

// preallocate allocates the blocks around writes into holes and returns the allocated ranges. On a
// nearly full volume each write allocates only what it needs.
func (im *image) preallocate(writes []*mappingWrite) (reserved []layout.Range) {
	im.mu.Lock()
	l, size := im.layout, im.length&^(im.c.fs.BlockSize()-1)
	im.mu.Unlock()
	for _, w := range writes {
		if e, ok := l.At(w.Off); len(w.P) == 0 || !ok || e.State != layout.Hole {
			continue
		}
		unit := w.blocks().Align(preallocation).Intersect(layout.Range{Len: size})
		if slices.ContainsFunc(reserved, func(r layout.Range) bool { return r.Contains(unit) }) {
			continue
		}
		if unix.Fallocate(im.fd(), unix.FALLOC_FL_KEEP_SIZE, unit.Off, unit.Len) == nil {
			reserved = append(reserved, unit)
		}
	}
	return reserved
}

// recordWritten adds committed writes and preallocated ranges to the layout. A failed write may
// have left part of its data, durable or not, so its range is withheld until a later change
// describes it.
func (im *image) recordWritten(writes []*mappingWrite, reserved []layout.Range) {
	slices.SortFunc(reserved, func(a, b layout.Range) int { return cmp.Compare(a.Off, b.Off) })
	own, failed := mergeWrites(writes, layout.Written), mergeWrites(writes, layout.Withheld)
	im.mu.Lock()
	defer im.mu.Unlock()
	for _, e := range failed {
		im.recordFailure(e.Range())
	}
	for _, e := range own {
		im.fork.recordWrite(e.Range())
	}
	if err := im.overlay(im.holesIn(reserved), failed, im.fork.spare.Restrict(own)); err != nil {
		// They stay first writes.
		im.c.opts.Log.Error("cannot record written blocks in the layout", "image", im.path, "err", err)
	}
}

// overlay applies the lists to the layout in order and reports them to the local holders. The
// caller holds mu.
func (im *image) overlay(allocated, failed, own []layout.Extent) error {
	l, err := im.layout.Overlay(allocated)
	if err == nil {
		l, err = l.Overlay(failed)
	}
	if err == nil {
		l, err = l.Overlay(own)
	}
	if err != nil {
		return err
	}
	im.layout = l
	im.forgetting.recordWithheld(failed)
	for _, e := range own {
		im.recordDescribed(e.Range())
	}
	im.accountLayout()
	if own = im.saver.Load().Restrict(own); im.c.withheld.Load() {
		own = withoutBlocks(own)
	}
	for _, h := range im.holders { // a holder that still saw a hole would skip an unmap
		if h.local != nil {
			h.local.Describe(im.table.Grantable(allocated), failed, im.table.Grantable(own))
		}
	}
	return nil
}

// mergeWrites returns the sorted and merged ranges of the successful writes if as is Written, or of
// the failed ones if it is Withheld.
func mergeWrites(writes []*mappingWrite, as layout.State) (merged []layout.Extent) {
	parts := make([]layout.Extent, 0, len(writes))
	for _, w := range writes {
		if (w.err == nil) == (as == layout.Written) && len(w.P) > 0 {
			parts = append(parts, layout.Extent{FileOff: w.Off, DevOff: w.Off, Len: int64(len(w.P)), State: as})
		}
	}
	slices.SortFunc(parts, func(a, b layout.Extent) int { return cmp.Compare(a.FileOff, b.FileOff) })
	for _, e := range parts {
		if n := len(merged); n > 0 && e.FileOff <= merged[n-1].End() {
			merged[n-1].Len = max(merged[n-1].End(), e.End()) - merged[n-1].FileOff
			continue
		}
		merged = append(merged, e)
	}
	return merged
}

// holesIn returns the holes within the sorted ranges as unwritten extents. The caller holds mu.
func (im *image) holesIn(ranges []layout.Range) (unwritten []layout.Extent) {
	from := int64(0)
	for _, r := range ranges {
		r = r.Intersect(layout.Range{Off: from, Len: layout.MaxSize - from})
		for e := range im.layout.In(r) {
			if e.State == layout.Hole {
				e.State, e.DevOff = layout.Unwritten, e.FileOff
				unwritten = append(unwritten, e)
			}
		}
		from = r.End()
	}
	return unwritten
}

// refuseBelowFloor empties the writes of a batch that need space which their image may not have. They fail when the
// batch is committed.
func (im *image) refuseBelowFloor(writes []*mappingWrite) {
	err := im.c.reserve.CheckFloor(im.id)
	if err == nil {
		return
	}
	hasBlock := func(s layout.State) bool { return s == layout.Written || s == layout.Unwritten }
	for _, w := range writes {
		if len(w.P) > 0 && !im.currentLayout().Is(w.data(), hasBlock) {
			w.P = nil
			w.err = err
		}
	}
}
