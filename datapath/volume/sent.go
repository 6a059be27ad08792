package volume

import (
	"cmp"
	"context"
	"time"

	"lunar/datapath/protocol"
)

// sentTransfer is the first try of a redirected read or write, which the lane hands to a protocol.Sender without a
// worker. After a success it returns to the lane's free list. After a failure its remoteCall goes on like any other.
type sentTransfer struct {
	call    remoteCall
	request protocol.Request
	req     *ioRequest
	began   time.Time
	next    *sentTransfer
}

// trySend starts a part of the request. It returns false if the part must wait or fail, or has no Sender.
func (req *ioRequest) trySend(buf []byte, off int64) bool {
	im, v := req.im, req.im.v
	free := &v.freeLists[req.lane]
	if free.sent == nil {
		free.sent = &sentTransfer{}
	}
	x := free.sent
	x.began = time.Now()
	x.call = remoteCall{
		im: im, lane: req.lane, deadline: x.began.Add(v.opts.Redirected), limit: req.limit.started(), change: req.write,
		lockLosses: im.lockLosses.Load(),
	}
	rc := &x.call
	t, a, err := rc.route()
	if err != nil || a == nil || t.sender == nil || im.refusal(rc.limit) != nil || rc.limit.expired() {
		return false
	}
	rc.tried = t
	x.req = req
	x.request = protocol.Request{Call: a.call, Buf: buf, Off: off, Write: req.write, FUA: req.fua, Owner: x, Executor: x.request.Executor}
	if req.write {
		x.request.Limit = rc.limitOfTry(t)
	}
	if v.remoteCalls.Add(1) > im.queueLimit() || !t.sender.Send(req.lane, &x.request) {
		v.remoteCalls.Add(-1)
		return false
	}
	free.sent = x.next
	im.lanes[req.lane].redirected.Begin(&rc.pending, protocol.Everywhere)
	im.lanes[req.lane].sent++
	return true
}

// Abandoned implements protocol.RequestOwner with the rules of tryContext and endRefused.
func (x *sentTransfer) Abandoned(now time.Time, sent bool) error {
	rc := &x.call
	switch {
	case rc.tried.hasEnded() && (!sent || rc.tried.abandoned.Load()):
		return context.Canceled
	case rc.im.refusal(rc.limit) != nil && (!sent || now.Sub(x.began) >= rc.cancelAge()):
		return context.Canceled
	case !sent && rc.im.lockLosses.Load() != rc.lockLosses: // the retry fails with ErrLockLost
		return context.Canceled
	case rc.overdue(now):
		return context.DeadlineExceeded
	}
	return nil
}

// Done implements protocol.RequestOwner.
func (x *sentTransfer) Done(err error) {
	rc, req, r := &x.call, x.req, &x.request
	im, lane := rc.im, rc.lane
	im.lanes[lane].sent--
	im.recordTransfer(lane, r.Write, len(r.Buf), err)
	if r.Write {
		rc.recordTry(rc.tried, x.began, r.Limit.Deadline, err)
	}
	if err != nil {
		rc.do = im.transferCall(r.Buf, r.Off, r.Write, r.FUA)
		rc.done = req.release
		im.lanes[lane].calls[rc] = struct{}{}
		rc.afterTry(x.began, err)
		return
	}
	im.v.remoteCalls.Add(-1)
	im.lanes[lane].redirected.End(&rc.pending)
	r.Buf = nil
	rc.im = nil
	rc.tried = nil
	free := &im.v.freeLists[lane]
	x.next = free.sent
	free.sent = x
	req.release(nil)
}

// sweepSent ends the lane's sentTransfers that are cancelled or rejected, each when it has reached its cancelAge.
func (im *Image) sweepSent(lane int) {
	t := im.v.term.Load()
	if sender := cmp.Or(t.previous, t).sender; sender != nil && im.lanes[lane].sent > 0 {
		sender.Sweep()
		time.AfterFunc(cancelChangeAt, sender.Sweep)
		time.AfterFunc(cancelReadAt, sender.Sweep)
	}
}
