package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// maxUnmaps bounds the unmaps of an image that wait on one lane while others are executed.
const maxUnmaps = 4096

// unmapQueue batches an image's unmaps on one lane: those that arrive while a batch runs form the
// next. Only the lane's thread uses it.
type unmapQueue struct {
	waiting []unmapRequest
	batch   []unmapRequest // being executed
	running bool
	aborted *atomic.Bool // cancels the batch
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

// take returns the next batch, unless one is running. It does not mix unmaps of initiators with
// those of programs, which may wait longer.
func (q *unmapQueue) take() (all []unmapRequest) {
	if q.running || len(q.waiting) == 0 {
		return nil
	}
	var others []unmapRequest
	for _, u := range q.waiting {
		if (u.limit.aborted == nil) == (q.waiting[0].limit.aborted == nil) {
			all = append(all, u)
		} else {
			others = append(others, u)
		}
	}
	q.waiting, q.running = others, true
	return all
}

// unmapNext sends the next batch, unless one is running, whose completion calls it again. Called on
// the lane.
func (im *Image) unmapNext(lane int) {
	q := &im.lanes[lane].unmaps
	all := q.take()
	if len(all) == 0 {
		return
	}
	left := mergeRanges(all) // a later try continues where the last one stopped
	limit := earliestLimit(all)
	if limit.aborted = nil; all[0].limit.aborted != nil {
		limit.aborted = new(atomic.Bool)
	}
	q.batch, q.aborted = all, limit.aborted
	do := func(ctx context.Context, c protocol.Coordinator, call protocol.Call) error {
		defer im.flushes.add()
		for ; len(left) > 0; left = left[1:] {
			if err := c.Unmap(ctx, call, left[:1]); err != nil {
				return err
			}
			im.v.countMetadata(left[0].Len)
		}
		return nil
	}
	done := func(err error) {
		for _, u := range all {
			im.logChange(u.Range, err)
		}
		q.endBatch(left, err)
		im.unmapNext(lane)
	}
	im.sendSince(all[0].since, &remoteCall{lane: lane, limit: limit, do: do, done: done, change: true})
}

// endBatch completes the running batch. err is the result of the sorted ranges that are left; all
// before them are unmapped.
func (q *unmapQueue) endBatch(left []layout.Range, err error) {
	var made, failed []unmapRequest
	for _, u := range q.batch {
		if len(left) == 0 || u.Off < left[0].Off {
			made = append(made, u)
		} else {
			failed = append(failed, u)
		}
	}
	if errors.Is(err, ErrLate) { // only some are late; the others are sent again
		failed = q.requeueUnexpired(failed)
	}
	q.batch, q.aborted = nil, nil
	completeAll(made, nil) // before running is cleared, so that new unmaps queue
	completeAll(failed, err)
	q.running = false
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

// mergeRanges joins ranges that touch.
func mergeRanges(all []unmapRequest) (out []layout.Range) {
	sorted := make([]layout.Range, len(all))
	for i, u := range all {
		sorted[i] = u.Range
	}
	slices.SortFunc(sorted, func(a, b layout.Range) int { return int(min(1, max(-1, a.Off-b.Off))) })
	for _, r := range sorted {
		if n := len(out); n > 0 && r.Off <= out[n-1].End() {
			out[n-1].Len = max(out[n-1].End(), r.End()) - out[n-1].Off
			continue
		}
		out = append(out, r)
	}
	return out
}
