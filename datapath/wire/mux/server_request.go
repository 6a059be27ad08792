package mux

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

// serverRequest is a request at the server, and then its reply.
type serverRequest struct {
	header
	served   *servedStream // nil for a mere answer
	cost     int64
	buffer   buffer
	message  string // explains the status
	transfer protocol.Transfer
}

var serverRequests = sync.Pool{New: func() any { return new(serverRequest) }}

func newServerRequest(h *header) *serverRequest {
	req := serverRequests.Get().(*serverRequest) //nolint:errcheck // New makes nothing else
	req.header = *h
	req.status = 0
	return req
}

// free recycles a request. It keeps the Carrier's Executor for reuse.
func (req *serverRequest) free() {
	if s := req.served; s != nil {
		server := s.serverConn.server
		server.buffers[s.serverConn.laneIndex].put(req.buffer)
		server.budget.release(s, req.cost)
	}
	*req = serverRequest{transfer: protocol.Transfer{Executor: req.transfer.Executor}}
	serverRequests.Put(req)
}

// accept takes a request, or refuses it at once.
func (c *serverConn) accept(s *servedStream, h *header) error {
	hasData := h.kind == kindRead || h.kind == kindWrite
	cost := costOf(0)
	if hasData {
		cost = costOf(1 << sizeClass(int(h.length)))
	}
	if c.server.stopping.Load() {
		c.answer(h, statusBusy, "the coordinator is stopping")
		return nil
	}
	if !c.server.budget.acquire(s, cost) {
		c.server.refused.Add(1)
		c.answer(h, statusBusy, "the coordinator's memory for redirected I/O is in use")
		return nil
	}
	req := newServerRequest(h)
	req.served = s
	req.cost = cost
	if hasData {
		req.buffer = c.server.buffers[c.laneIndex].get(int(h.length))
	}
	req.transfer = protocol.Transfer{
		Buf: req.buffer.data, Off: h.off, Write: h.kind == kindWrite, FUA: h.fua, Limit: s.limitOf(h),
		Caller: req, Executor: req.transfer.Executor,
	}
	s.running++
	c.received = append(c.received, req)
	if h.kind == kindWrite {
		return c.conn.readPayload(req.buffer.data) // an error ends the stream before the write starts
	}
	return nil
}

func (s *servedStream) limitOf(h *header) protocol.Limit {
	switch {
	case !h.kind.isChange():
		return protocol.Limit{}
	case h.deadline == 0:
		return protocol.Limit{Deadline: time.Now().Add(protocol.UnstatedWait), Aborted: &s.aborted}
	}
	return protocol.Limit{Deadline: h.deadline.Time(), Aborted: &s.aborted}
}

// start adds a read or write to its stream's batch for the Carrier, and gives all else to a worker.
func (req *serverRequest) start() {
	s := req.served
	if req.off > s.size-int64(req.length) {
		s.size = s.export.Size() // it may have grown
	}
	switch {
	case s.aborted.Load():
		req.finish(context.Canceled)
	case s.carrier == nil || req.buffer.data == nil || req.check(s.size) != nil:
		req.startWorker()
	default:
		if len(s.batch) == 0 {
			s.serverConn.batches = append(s.serverConn.batches, s)
		}
		s.batch = append(s.batch, &req.transfer)
	}
}

func (s *servedStream) startBatch() {
	transfersDone(s.carrier.Start(s.batch))
	clear(s.batch)
	s.batch = s.batch[:0]
}

// transfersDone replies to the transfers that the Carrier has completed, and gives the others to workers.
func transfersDone(batch []*protocol.Transfer) {
	for _, t := range batch {
		req := t.Caller.(*serverRequest) //nolint:errcheck // accept has set it
		if t.Done {
			req.finish(nil)
		} else {
			req.startWorker()
		}
	}
}

// cancelledCost is the memory that a cancelled request still takes in the workers' queue. It bounds that queue.
const cancelledCost = 1 << 10

// startWorker queues the blocking call. If the stream ends first, the request ends without a worker: the calls of
// other nodes may block all workers, and may be waiting for this node's expulsion.
func (req *serverRequest) startWorker() {
	s := req.served
	claim := context.AfterFunc(s.ctx, func() {
		s.chargeVolume(cancelledCost)
		post(s.serverConn.lane, func() { req.finish(context.Canceled) })
	})
	s.volume.workers.Run(s.image, func() {
		if !claim() {
			s.chargeVolume(-cancelledCost)
			return
		}
		err := req.execute(protocol.WithLimit(s.ctx, req.transfer.Limit))
		post(s.serverConn.lane, func() { req.finish(err) })
	})
	uring.Delegate()
}

func (s *servedStream) chargeVolume(cost int64) {
	s.volume.used.Add(cost)
	s.serverConn.server.budget.free.Add(-cost)
}

// check validates the range of a request, with the errors of NBD.
func (req *serverRequest) check(size int64) error {
	length := int64(req.length)
	switch {
	case req.off > size-length && req.kind.isChange():
		return fmt.Errorf("%d bytes at %d are beyond the image's %d: %w", length, req.off, size, unix.ENOSPC)
	case req.off > size-length, (req.off|length)&(req.served.block-1) != 0:
		return fmt.Errorf("%d bytes at %d are not whole blocks of the image's %d: %w", length, req.off, size, unix.EINVAL)
	}
	return nil
}

// execute makes the blocking call. It runs on a worker.
func (req *serverRequest) execute(ctx context.Context) error {
	export := req.served.export
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := req.check(export.Size()); err != nil {
		return err
	}
	switch req.kind {
	case kindRead:
		return export.Read(ctx, req.buffer.data, req.off)
	case kindWrite:
		return export.Write(ctx, req.buffer.data, req.off, req.fua)
	case kindUnmap:
		return export.WriteZeroes(ctx, req.off, int64(req.length), nbd.ZeroOptions{})
	default:
		return export.Flush(ctx)
	}
}

func (req *serverRequest) finish(err error) {
	s := req.served
	if err != nil {
		req.status = nbd.RequestStatus(err)
		req.message = err.Error()
	}
	s.volume.used.Add(-req.cost)
	s.serverConn.reply(req)
	s.leave()
}
