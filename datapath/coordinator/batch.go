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
	batches    int  // how many are in written
	gathering  bool // written waits for the batch that is being written
	committing bool // a goroutine is in commitBatches
}

// writeBatch holds writes that have been written and are not committed yet.
type writeBatch struct {
	writes   []*mappingWrite
	fills    []*mappingWrite // of units around them; their buffers are not valid any more
	reserved []layout.Range  // allocated around them
}

// firstWriter is the one writer of an image's first writes. It fills their units, and commits them in batches.
type firstWriter struct {
	im         *image
	queue      writeQueue
	unrecorded []layout.Range // one for each write that is not in the layout yet, oldest first; guarded by image.mu
}

// enqueue starts w. The caller holds its range, at least shared, until w.end is called.
func (fw *firstWriter) enqueue(w *mappingWrite) {
	q := &fw.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	q.next = append(q.next, w)
	if q.writing {
		q.scheduleSweep()
		return
	}
	q.writing = true
	fw.im.c.term.Go(fw.writeBatches)
	uring.Delegate()
}

// writeAndCommit writes whole blocks and waits until they and all earlier changes are durable. It may
// fill the units in held, which the caller holds.
func (fw *firstWriter) writeAndCommit(p []byte, off int64, held layout.Range) error {
	return fw.writeInTime(changeWait{}, p, off, held)
}

// writeInTime is writeAndCommit for a caller that only shares the range, so that a newer write may
// overtake this one. It fails with errWriteWaited if wait is over before the write begins.
func (fw *firstWriter) writeInTime(wait changeWait, p []byte, off int64, held layout.Range) error {
	if !filesystem.IsAligned(p) {
		p = filesystem.AlignedCopy(p)
	}
	done := make(chan error, 1)
	fw.enqueue(&mappingWrite{P: p, Off: off, held: held, wait: wait, end: func(err error) { done <- err }})
	return <-done
}

// commit makes all earlier changes durable.
func (fw *firstWriter) commit() error { return fw.writeAndCommit(nil, 0, layout.Range{}) }

// writeBatches writes batches until the queue is empty. It commits the last one itself, which
// spares a lone write a change of goroutine.
func (fw *firstWriter) writeBatches() {
	var done writeBatch
	for {
		next, commit := fw.queue.advance(done, fw.im.saver.writer.Load().Needs)
		if len(next) == 0 {
			if commit {
				fw.commitBatches()
			}
			return
		}
		if commit {
			fw.im.c.term.Go(fw.commitBatches)
		}
		done = fw.writeBatch(next)
	}
}

// maxImbalance is by how many writes a batch may exceed the one before it. A host with a fixed queue
// depth keeps two batches going, and only if they are alike does one's commit overlap the other's
// writes.
const maxImbalance = 12

// advance queues a written batch for its commit, and returns the next writes. Without any, the
// caller is no longer the writer. If commit is set, it has to run commitBatches. needsSave is
// called under mu, so it may take only a lock under which no other is taken, like chain.Writer's.
func (q *writeQueue) advance(done writeBatch, needsSave func(layout.Range) bool) (next []*mappingWrite, commit bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.written.writes = append(q.written.writes, done.writes...)
	q.written.fills = append(q.written.fills, done.fills...)
	q.written.reserved = append(q.written.reserved, done.reserved...)
	if len(done.writes) > 0 {
		q.batches++
	}
	q.gathering = q.shouldGather(needsSave)
	commit = !q.committing && !q.gathering && len(q.written.writes) > 0
	q.committing = q.committing || commit
	n := len(q.next)
	if n > len(done.writes)+maxImbalance {
		n = (n + len(done.writes)) / 2
	}
	next, q.next = q.next[:n], slices.Clone(q.next[n:])
	q.writing = n > 0
	return next, commit
}

// Bounds of the writes that wait for each other to share a commit. Larger ones take so long that overlapping them with
// a commit gains more.
const (
	maxGatheredBatches = 3
	maxGatheredWrites  = 16
	maxGatheredBytes   = 1 << 20 // with the units that they may fill
)

// shouldGather reports whether the written batches should wait for the next one. A few small writes take less time than
// a commit, and a host with a short queue would need two commits for each round. Only writes that have arrived are
// awaited, so a write that is alone does not wait. The caller is the writer, and holds mu.
func (q *writeQueue) shouldGather(needsSave func(layout.Range) bool) bool {
	if len(q.next) == 0 || q.batches >= maxGatheredBatches || len(q.written.writes)+len(q.next) > maxGatheredWrites {
		return false
	}
	var bytes int64
	for _, w := range slices.Concat(q.written.writes, q.next) {
		if len(w.P) == 0 { // it may be the commit of a change, whose range stays recalled meanwhile
			return false
		}
		bytes += w.blocks().Len
	}
	saves := func(w *mappingWrite) bool { return needsSave(w.blocks()) } // a save has a flush of its own
	return bytes <= maxGatheredBytes && !slices.ContainsFunc(q.next, saves)
}

// takeWritten returns what is due for a commit. If that is empty, the committer must exit.
func (q *writeQueue) takeWritten() (b writeBatch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.gathering {
		b, q.written = q.written, writeBatch{}
		q.batches = 0
	}
	q.committing = len(b.writes) > 0
	return b
}

// commitBatches commits until nothing written is left.
func (fw *firstWriter) commitBatches() {
	for b := fw.queue.takeWritten(); len(b.writes) > 0; b = fw.queue.takeWritten() {
		fw.commitBatch(b)
	}
}

// writeBatch performs writes and does not commit them.
func (fw *firstWriter) writeBatch(writes []*mappingWrite) writeBatch {
	b := writeBatch{writes: writes}
	for _, w := range writes {
		fw.im.audit.checkUngranted(w.blocks())
	}
	if slices.ContainsFunc(writes, (*mappingWrite).holdsMore) && !fw.im.c.hasRoomForFills() {
		for _, w := range writes {
			w.forgoFills()
		}
	}
	fw.refuseBelowFloor(writes)
	fw.saveBatch(writes)
	fw.preserveAndWrite(writes, func() {
		dropLate(writes)
		fw.im.c.fs.Allocate(func() { b.reserved = fw.preallocate(writes) })
		unit := fw.im.c.allocationUnit()
		for some := range slices.Chunk(writes, writesPerChunk(unit)) {
			b.fills = append(b.fills, fw.writeClaimed(some, unit)...)
		}
	})
	return b
}

// commitBatch makes a batch durable with one call and completes each of its writes.
func (fw *firstWriter) commitBatch(b writeBatch) {
	fw.im.c.fs.CrashPoint("batch written")
	err := fw.im.c.claims.Commit(fw.im.id, fw.im.file)
	all := slices.Concat(b.writes, b.fills)
	for _, w := range all {
		if w.err == nil {
			w.err = err
		}
	}
	fw.recordWritten(all, b.reserved)
	fw.dropUnrecorded(len(b.writes))
	fw.describeFailedFills(b)
	for _, w := range b.writes {
		w.end(w.err)
	}
}

// finishPlainly performs the writes that are not done, unless they are late, and records the result of
// each. If begun is set, parts of them may have been written.
func (fw *firstWriter) finishPlainly(writes []*mappingWrite, begun bool) {
	if !begun {
		dropLate(writes)
		if begun = len(writes) > 1; begun {
			fw.im.c.aios.TransferAll(fw.im.fd(), aio.Write, writes)
		}
	}
	for _, w := range writes {
		switch {
		case w.Done || len(w.P) == 0:
		case begun && w.wait.over(): // a part may be written, so it counts as failed
			w.err = errWriteWaited
		default: // a plain write finishes it or yields the error
			w.err = filesystem.WriteFull(fw.im.fd(), w.P, w.Off, false)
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
func (fw *firstWriter) preallocate(writes []*mappingWrite) (reserved []layout.Range) {
	fw.im.mu.Lock()
	l, size := fw.im.layout, fw.im.length&^(fw.im.c.fs.BlockSize()-1)
	fw.im.mu.Unlock()
	for _, w := range writes {
		if e, ok := l.At(w.Off); len(w.P) == 0 || !ok || e.State != layout.Hole {
			continue
		}
		unit := w.blocks().Align(preallocation).Intersect(layout.Range{Len: size})
		if slices.ContainsFunc(reserved, func(r layout.Range) bool { return r.Contains(unit) }) {
			continue
		}
		if unix.Fallocate(fw.im.fd(), unix.FALLOC_FL_KEEP_SIZE, unit.Off, unit.Len) == nil {
			reserved = append(reserved, unit)
		}
	}
	return reserved
}

// recordWritten adds committed writes and preallocated ranges to the layout. A failed write may
// have left part of its data, durable or not, so its range is withheld until a later change
// describes it.
func (fw *firstWriter) recordWritten(writes []*mappingWrite, reserved []layout.Range) {
	slices.SortFunc(reserved, func(a, b layout.Range) int { return cmp.Compare(a.Off, b.Off) })
	own, failed := mergeWrites(writes, layout.Written), mergeWrites(writes, layout.Withheld)
	fw.im.mu.Lock()
	defer fw.im.mu.Unlock()
	for _, e := range failed {
		fw.im.fork.recordFailure(e.Range())
	}
	for _, e := range own {
		fw.im.fork.recordWrite(e.Range())
	}
	if err := fw.im.overlay(fw.holesIn(reserved), failed, fw.im.fork.spare.Restrict(own)); err != nil {
		// They stay first writes.
		fw.im.c.opts.Log.Error("cannot record written blocks in the layout", "image", fw.im.path, "err", err)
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
		im.forgetting.recordDescribed(e.Range())
	}
	im.forgetting.accountLayout()
	if own = im.saver.writer.Load().Restrict(own); im.c.withheld.Load() {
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

// holesIn returns the holes within the sorted ranges as unwritten extents. The caller holds image.mu.
func (fw *firstWriter) holesIn(ranges []layout.Range) (unwritten []layout.Extent) {
	from := int64(0)
	for _, r := range ranges {
		r = r.Intersect(layout.Range{Off: from, Len: layout.MaxSize - from})
		for e := range fw.im.layout.In(r) {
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
func (fw *firstWriter) refuseBelowFloor(writes []*mappingWrite) {
	err := fw.im.c.reserve.CheckFloor(fw.im.id)
	if err == nil {
		return
	}
	for _, w := range writes {
		w.forgoFills() // the rest of a unit may need space too
		if len(w.P) > 0 && fw.im.needsSpace(w.data()) {
			w.P = nil
			w.err = err
		}
	}
}

// needsSpace reports whether a write of r may allocate blocks.
func (im *image) needsSpace(r layout.Range) bool {
	hasBlock := func(s layout.State) bool { return s == layout.Written || s == layout.Unwritten }
	fileBlocks := layout.Range{Len: im.size()}.Align(im.c.fs.BlockSize())
	return r.End() > fileBlocks.End() || !im.currentLayout().Is(r, hasBlock)
}

// saveBatch saves all that a batch may change. A write whose range could not be saved is emptied, and fails when the batch
// is committed.
func (fw *firstWriter) saveBatch(writes []*mappingWrite) {
	if fw.im.saver.writer.Load().Obsolete() {
		return
	}
	writes = slices.DeleteFunc(slices.Clone(writes), func(w *mappingWrite) bool { return len(w.P) == 0 })
	ranges := make([]layout.Range, len(writes))
	for i, w := range writes {
		ranges[i] = w.blocks()
	}
	if fw.im.saver.save(ranges...) == nil {
		return
	}
	for _, w := range writes {
		w.forgoFills()
		if err := fw.im.saver.save(w.blocks()); err != nil {
			w.P = nil
			w.err = err
		}
	}
}

// preserveAndWrite clones the ranges of a batch and calls write. No step runs during that call:
// each write of the batch could have to wait for another one. A write whose range could not be
// cloned is emptied, and fails when the batch is committed.
func (fw *firstWriter) preserveAndWrite(writes []*mappingWrite, write func()) {
	clones := fw.im.c.clones.Of(fw.im.id)
	clones.Lock()
	defer clones.Unlock()
	for _, w := range writes {
		err := clones.PreserveNow(w.blocks())
		if err != nil && w.holdsMore() { // its own blocks may fit
			w.forgoFills()
			err = clones.PreserveNow(w.blocks())
		}
		if err != nil {
			w.P, w.err = nil, err
		}
	}
	write()
}

// writeClaimed is writeFilling under a claim. Writes to several owners of one block are made one after
// the other, and each of those in one system call.
func (fw *firstWriter) writeClaimed(writes []*mappingWrite, unit int64) (fills []*mappingWrite) {
	ranges := make([]layout.Range, len(writes))
	for i, w := range writes {
		if len(w.P) > 0 {
			ranges[i] = w.blocks()
		}
	}
	k, err := fw.im.claimOf(ranges...)
	if err == nil && k.HasTwins() {
		if len(writes) > 1 {
			for i := range writes {
				fills = append(fills, fw.writeClaimed(writes[i:i+1], unit)...)
			}
			return fills
		}
		writes[0].forgoFills()
	}
	write := func() error {
		fw.im.c.fs.Allocate(func() { fills = fw.writeFilling(writes, unit) })
		return nil
	}
	if err == nil {
		err = fw.im.c.claims.With(k, write)
	}
	if err != nil {
		for _, w := range writes {
			w.P, w.err = nil, err
		}
		fw.claimUnits(writes, unit) // they count as unrecorded until their commit
	}
	return fills
}
