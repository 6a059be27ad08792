package volume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// maxUnmaps bounds the unmaps of an image that wait on one lane while others are executed.
const maxUnmaps = 4096

// A lane runs several batches of an image at once, so that the coordinator can commit them together. Each takes a
// worker, and may need space for a snapshot's copy of its data before it frees any. A lane may always run one batch.
const (
	maxUnmapBatches = 16      // of all lanes, so that an image's other workers remain for flushes and other calls
	maxUnmapBytes   = 8 << 20 // of one lane
)

// unmapQueue holds an image's unmaps on one lane. Only the lane's thread uses it.
type unmapQueue struct {
	waiting []unmapRequest
	running []*unmapBatch
}

// unmapBatch is one call of the coordinator, for unmaps that together form one range.
type unmapBatch struct {
	layout.Range
	requests []unmapRequest
	aborted  *atomic.Bool // cancels the call; nil for the unmaps of programs
}

type unmapRequest struct {
	layout.Range
	since time.Time
	limit waitLimit
	done  func(error)
}

// Unmap gives the range back to the volume; afterwards it reads as zeroes, all of it.
func (im *Image) Unmap(lane int, off, n int64, done func(error)) {
	im.unmap(lane, off, n, waitLimit{}, done)
}

func (im *Image) unmap(lane int, off, n int64, limit waitLimit, done func(error)) {
	r := layout.Range{Off: off, Len: n}
	view := im.view.Load()
	if err := im.checkChange(view, r); err != nil {
		done(err)
		return
	}
	if n > 0 && im.blocksWrite(r) { // the stalled write may be filling what the view shows as a hole
		waits := limit.started()
		im.park(lane, parkedIO{span: r, write: true, limit: waits,
			restart: func() { im.unmap(lane, off, n, waits, done) }, fail: done})
		return
	}
	if n == 0 || !view.Waits(r) && view.Layout.Is(r, func(s layout.State) bool { return s == layout.Hole }) {
		done(nil)
		return
	}
	q := &im.lanes[lane].unmaps
	if err := q.add(unmapRequest{r, time.Now(), limit.started(), done}); err != nil {
		done(fmt.Errorf("image %s: unmap: %w", im.path, err))
		return
	}
	im.unmapNext(lane)
}

func (q *unmapQueue) add(u unmapRequest) error {
	if len(q.waiting) >= maxUnmaps {
		return ErrBusy
	}
	q.waiting = append(q.waiting, u)
	return nil
}

// take returns the next batch, or nil if none may start beside the batches that all lanes are running. It does not mix
// unmaps of initiators with those of programs, which may wait longer.
func (q *unmapQueue) take(onAllLanes int) *unmapBatch {
	if len(q.waiting) == 0 || len(q.running) > 0 && onAllLanes >= maxUnmapBatches || !q.admits(q.waiting[0].Range) {
		return nil
	}
	r, ofInitiators, n := q.waiting[0].Range, q.waiting[0].limit.aborted != nil, 1
	for _, u := range q.waiting[1:] {
		if (u.limit.aborted != nil) != ofInitiators || u.Off > r.End() || u.End() < r.Off {
			break
		}
		off := min(r.Off, u.Off)
		r = layout.Range{Off: off, Len: max(r.End(), u.End()) - off}
		n++
	}
	if !q.admits(r) {
		return nil
	}
	b := &unmapBatch{Range: r, requests: slices.Clone(q.waiting[:n])}
	if ofInitiators {
		b.aborted = new(atomic.Bool)
	}
	q.waiting = slices.Delete(q.waiting, 0, n)
	q.running = append(q.running, b)
	return b
}

// admits reports whether a batch of r may start. One that touches a running batch waits, so that the later unmaps of a
// sequence can join it. If the two share a page, it would only wait at the coordinator.
func (q *unmapQueue) admits(r layout.Range) bool {
	pages, total := r.Align(int64(os.Getpagesize())), r.Len
	for _, b := range q.running {
		total += b.Len
		if total > maxUnmapBytes || b.Off <= pages.End() && pages.Off <= b.End() {
			return false
		}
	}
	return true
}

// unmapNext sends the batches that may start. The completion of each calls it again. Called on the lane.
func (im *Image) unmapNext(lane int) {
	q := &im.lanes[lane].unmaps
	for {
		b := q.take(int(im.unmapping.Load()))
		if b == nil {
			return
		}
		im.unmapping.Add(1)
		im.sendUnmaps(lane, b)
	}
}

func (im *Image) sendUnmaps(lane int, b *unmapBatch) {
	limit := earliestLimit(b.requests)
	limit.aborted = b.aborted
	do := func(ctx context.Context, c protocol.Coordinator, call protocol.Call) error {
		defer im.flushes.add()
		err := c.Unmap(ctx, call, []layout.Range{b.Range})
		if err == nil {
			im.v.countMetadata(b.Len)
		}
		return err
	}
	done := func(err error) {
		im.unmapping.Add(-1)
		im.logChange(b.Range, err)
		im.lanes[lane].unmaps.endBatch(b, err)
		im.unmapNext(lane)
	}
	im.sendSince(b.requests[0].since, &remoteCall{lane: lane, limit: limit, do: do, done: done, change: true})
}

// endBatch completes a running batch.
func (q *unmapQueue) endBatch(b *unmapBatch, err error) {
	ended := b.requests
	if errors.Is(err, ErrLate) { // only some are late; the others are sent again
		ended = q.requeueUnexpired(ended)
	}
	q.running = slices.DeleteFunc(q.running, func(other *unmapBatch) bool { return other == b })
	completeAll(ended, err)
}

// requeueUnexpired puts the unmaps that may still run back in the queue, and returns the others.
func (q *unmapQueue) requeueUnexpired(all []unmapRequest) (late []unmapRequest) {
	var again []unmapRequest
	for _, u := range all {
		if u.limit.expired() {
			late = append(late, u)
		} else {
			again = append(again, u)
		}
	}
	q.waiting = append(again, q.waiting...)
	return late
}

// earliestLimit returns the waitLimit that expires first, which applies to the whole batch.
func earliestLimit(all []unmapRequest) (least waitLimit) {
	for _, u := range all {
		if u.limit.maxWait > 0 && (least.maxWait == 0 || u.limit.since.Before(least.since)) {
			least = u.limit
		}
	}
	return least
}

func completeAll(all []unmapRequest, err error) {
	for _, u := range all {
		u.done(err)
	}
}
