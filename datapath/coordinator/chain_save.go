package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/snapshot"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// SaveBeforeChange: the layout of an image with a chain still says how its blocks are stored. What has yet to be saved is
// only granted as Shared, so a write to it reaches the coordinator, which saves the unit and then overwrites it in place.
// No block moves, so nothing is recalled, and other nodes go on reading.

// chainSaver gives the old data of an image to its chain.
type chainSaver struct {
	im         *image
	writer     atomic.Pointer[chain.Writer] // nil without a chain; replaced only with all of the image held
	keepsTimes bool                         // the image's file leaves its times alone; guarded like writer
	queue      saveQueue
	ahead      saveAhead
	commits    *commitGroups // of the layer, for saveData

	replaceMu sync.Mutex // held during replaceLayer, and so taken before any range; guards replaced
	replaced  time.Time
}

// saveUnit returns how many bytes a first write saves.
func (c *Coordinator) saveUnit() int64 { return max(c.allocationUnit(), c.fs.PageSize()) }

// openChain finds the view of a stub, or the chain of an image, that is being opened.
func (im *image) openChain(st protocol.Stat) (err error) {
	if im.readOnly {
		im.view, err = im.c.vol.Chains.OpenAcceptedView(im.file, st, true) // each holder is checked when it joins
		return err
	}
	w, err := im.c.vol.Chains.NewWriter(im.id, im.file, st.Size, im.c.saveUnit())
	if w == nil && (err != nil || !im.isCloned()) { // the source of an unfinished snapshot has a seal too
		return err
	}
	im.saver.writer.Store(w) // it has nothing to close before the first change
	return im.saver.keepTimes()
}

// checkVerified returns ErrUnverified for an image of a snapshot that a holder must accept as such.
func (im *image) checkVerified() error {
	if im.readOnly && im.view == nil {
		return catalog.CheckVerified(im.file)
	}
	return im.view.CheckVerified()
}

func (im *image) closeChain() {
	im.view.Close()
	im.saver.writer.Swap(nil).Close()
}

// keepTimes makes the image's descriptor one that leaves the file's times alone, as the chain's seal demands. The caller
// holds all of the image, or has not published it.
func (sv *chainSaver) keepTimes() error {
	if sv.keepsTimes {
		return nil
	}
	f, err := sv.im.c.fs.Reopen(sv.im.file, unix.O_RDWR|unix.O_DIRECT)
	if err != nil {
		return err
	}
	err = unix.Dup3(int(f.Fd()), sv.im.fd(), unix.O_CLOEXEC)
	sv.keepsTimes = err == nil
	return errors.Join(err, f.Close())
}

// startPoints sets the instant of the image's new points. The caller has recalled all of the image.
func (sv *chainSaver) startPoints(points []*chain.Pending) error {
	if err := sv.keepTimes(); err != nil {
		return err
	}
	for _, p := range points {
		p.Start(sv.im.size())
	}
	sv.writer.Swap(points[0].NewWriter(sv.im.file, sv.im.c.saveUnit())).Close()
	return nil
}

// restart completes the image's layer, so that it can be merged.
func (sv *chainSaver) restart(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, snapshot.MaxQuiesce)
	defer cancel()
	return sv.im.change(ctx, protocol.Everywhere, func() (effect.Kind, error) {
		w, err := sv.im.c.vol.Chains.NewWriter(sv.im.id, sv.im.file, sv.im.size(), sv.im.c.saveUnit())
		if w == nil {
			return effect.None, err
		}
		sv.writer.Swap(w).Close()
		return effect.Revoked, nil
	})
}

// end gives the holders their write access back after the image's chain has gone.
func (sv *chainSaver) end(ctx context.Context) error {
	err := sv.im.locks.freezeMapping(ctx, protocol.Everywhere, func() error {
		if sv.writer.Load().Obsolete() {
			sv.writer.Swap(nil).Close()
		}
		sv.im.mu.Lock()
		defer sv.im.mu.Unlock()
		sv.im.table.MarkMissing(protocol.Everywhere)
		return nil
	})
	if err != nil {
		return err
	}
	return sv.im.grantAgain(ctx)
}

// save gives the chain the old content of the ranges, which the caller holds.
func (sv *chainSaver) save(ranges ...layout.Range) error {
	w := sv.writer.Load()
	if !slices.ContainsFunc(ranges, w.Needs) {
		return nil
	}
	if err := sv.im.c.reserve.CheckFloor(sv.im.id); err != nil {
		return &saveError{w, err}
	}
	if err := w.Save(ranges...); err != nil {
		return &saveError{w, err}
	}
	sv.im.c.fs.CrashPoint("saved")
	sv.im.mu.Lock()
	defer sv.im.mu.Unlock()
	for _, r := range ranges { // other nodes get write access once the region has no more first writes
		sv.im.table.MarkMissing(r)
		sv.im.remote.regions.record(r, time.Now())
	}
	sv.im.forgetting.accountLayout()
	return nil
}

// saveAndGrant is save for a caller that shares the ranges, so that nobody is recalling them. It lets the local holders
// overwrite them.
func (sv *chainSaver) saveAndGrant(ranges ...layout.Range) error {
	if !slices.ContainsFunc(ranges, sv.writer.Load().Needs) {
		return nil
	}
	sv.saveAheadOf(ranges...)
	if err := sv.save(ranges...); err != nil {
		return err
	}
	sv.grantAllSaved(ranges...)
	return nil
}

func (sv *chainSaver) grantAllSaved(ranges ...layout.Range) {
	sv.im.mu.Lock()
	defer sv.im.mu.Unlock()
	for _, r := range ranges {
		sv.grantSaved(r)
	}
}

// grantSaved describes the written blocks of r to the local holders. The caller holds image.mu.
func (sv *chainSaver) grantSaved(r layout.Range) {
	var written []layout.Extent
	for e := range sv.im.layout.In(r) {
		if e.State == layout.Written {
			written = append(written, e)
		}
	}
	if len(written) == 0 || sv.im.c.withheld.Load() {
		return
	}
	for _, h := range sv.im.holders {
		if h.local != nil {
			h.local.Describe(sv.im.grantableLocally(written))
		}
	}
}

// maxCopiedRemoval is the most data that an UNMAP or a shrink saves by copying. Cloning moves no data and needs no space,
// but gives the image XFS's reflink flag, which slows its writes until it is cleared again.
const maxCopiedRemoval = 8 << 20

// prepareSaveByCloning reports whether the removal of r should save its blocks by cloning them, and prepares that. Unless it
// fails, the caller calls done after the change.
func (sv *chainSaver) prepareSaveByCloning(ctx context.Context, r layout.Range) (clone bool, done func(), err error) {
	w := sv.writer.Load()
	var data int64
	for e := range sv.im.currentLayout().In(r) {
		if w.Obsolete() || data > maxCopiedRemoval {
			break
		}
		if !e.State.Zero() && w.Needs(e.Range()) {
			data += e.Len
		}
	}
	if data == 0 || data <= maxCopiedRemoval && sv.im.c.hasRoomForFills() {
		return false, func() {}, nil
	}
	sharingDone, err := sv.im.fork.prepareSharing(ctx)
	if err != nil {
		sharingDone()
		return false, nil, err
	}
	return true, func() {
		sharingDone()
		sv.im.c.unshare.RecheckImage(lentImage{sv.im})
	}, nil
}

// effectOfFailedSave returns the effect of a change that has failed after saveData had begun.
func effectOfFailedSave(clone bool) effect.Kind {
	if clone {
		return effect.Freed // the layout has to learn what is shared now, unless the term has ended
	}
	return effect.None
}

// saveData saves the data of r, which the caller has exclusively, and leaves out its holes. Once it has begun, only the end
// of the term stops it.
func (sv *chainSaver) saveData(ctx context.Context, r layout.Range, clone bool) error {
	w := sv.writer.Load()
	if !w.Needs(r) {
		return nil
	}
	if clone {
		if err := sv.im.c.fs.RecordReflinkFlag(sv.im.file); err != nil {
			return err
		}
	}
	if err := w.SaveData(context.WithoutCancel(ctx), r, clone, sv.joinCommitGroup); err != nil {
		return &saveError{w, err}
	}
	sv.im.c.fs.CrashPoint("saved")
	return nil
}

// joinCommitGroup is the chain.CommitPolicy of UNMAPs, each of which saves its own range. Writes are batched already,
// and gain nothing by it.
func (sv *chainSaver) joinCommitGroup(claimed layout.Range) (commit func() error, withdraw func()) {
	return func() error { return sv.commits.commitChange(claimed) }, sv.commits.announce(claimed)
}

// commitLayer commits a group. Its members hold ranges, so they all have the present Writer.
func (sv *chainSaver) commitLayer() error { return sv.writer.Load().Commit() }

// maxSavers bounds the goroutines of a saveQueue. Each reads, writes and commits in turn, so with several of them a
// write need not wait for the commit of an earlier batch.
const maxSavers = 4

// saveQueue batches the transfers that wait for a save. The callers' limits bound its length.
type saveQueue struct {
	mu      sync.Mutex // guards the next three fields
	waiting []*activeTransfer
	savers  int
	idle    bool // a saver has been started, and has not taken a batch yet
}

// enqueue saves the range of f, and then continues its write.
func (sv *chainSaver) enqueue(f *activeTransfer) {
	q := &sv.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, f)
	if !q.idle && q.savers < maxSavers {
		q.savers++
		q.idle = true
		sv.im.c.term.Go(sv.saveBatches)
		uring.Delegate()
	}
}

// take returns the next batch. If that is empty, the saver must exit.
func (q *saveQueue) take() (batch []*activeTransfer) {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch, q.waiting = q.waiting, nil
	q.idle = false
	if len(batch) == 0 {
		q.savers--
	}
	return batch
}

// hasNoOtherWork reports whether the calling saver is the only one, and no transfer waits.
func (q *saveQueue) hasNoOtherWork() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.savers == 1 && len(q.waiting) == 0
}

func (sv *chainSaver) saveBatches() {
	for batch := sv.queue.take(); len(batch) > 0; batch = sv.queue.take() {
		if f := batch[0]; len(batch) == 1 && f.t.FUA && !f.batch && sv.queue.hasNoOtherWork() {
			f.write.err = sv.saveAndOverwrite(f)
			f.batchDone(f.write.err)
			continue
		}
		var ranges []layout.Range
		for _, f := range batch {
			if !f.t.Limit.Passed() { // else it is returned before it is written
				ranges = append(ranges, f.rangeOp.Range)
			}
		}
		err := sv.saveAndGrant(ranges...)
		for _, f := range batch {
			if err == nil && sv.writer.Load().Needs(f.rangeOp.Range) {
				f.saveDone(errWriteWaited)
			} else {
				f.saveDone(err)
			}
		}
	}
}

// saveAndOverwrite executes a first write with FUA on the caller's thread, which saves two thread switches: a lane would
// have to be woken, and would leave the flush to a thread of the kernel. The grant is made while the disk writes.
func (sv *chainSaver) saveAndOverwrite(f *activeTransfer) error {
	if f.t.Limit.Passed() {
		return errWriteWaited
	}
	sv.saveAheadOf(f.rangeOp.Range)
	if err := sv.save(f.rangeOp.Range); err != nil {
		return err
	}
	var granting sync.WaitGroup
	defer granting.Wait() // the range is held until then
	granting.Go(func() { sv.grantAllSaved(f.rangeOp.Range) })
	uring.Delegate()
	if sv.im.c.term.IsDown() || f.t.Limit.Passed() {
		return errWriteWaited
	}
	return sv.im.overwrite(f.t.Buf, f.t.Off, f.t.FUA)
}
