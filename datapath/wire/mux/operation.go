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

// operation is a request at the server, and then its reply.
type operation struct {
	header
	served   *servedStream // nil for a mere answer
	cost     int64
	buffer   buffer
	message  string // explains the status
	transfer protocol.Transfer
}

var operations = sync.Pool{New: func() any { return new(operation) }}

func newOperation(h *header) *operation {
	op := operations.Get().(*operation) //nolint:errcheck // New makes nothing else
	op.header = *h
	op.status = 0
	return op
}

// free recycles an operation. It keeps the Carrier's Executor for reuse.
func (op *operation) free() {
	if s := op.served; s != nil {
		server := s.session.server
		server.buffers[s.session.laneIndex].put(op.buffer)
		server.budget.release(s, op.cost)
	}
	*op = operation{transfer: protocol.Transfer{Executor: op.transfer.Executor}}
	operations.Put(op)
}

// accept takes a request, or refuses it at once.
func (c *session) accept(s *servedStream, h *header) error {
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
	op := newOperation(h)
	op.served = s
	op.cost = cost
	if hasData {
		op.buffer = c.server.buffers[c.laneIndex].get(int(h.length))
	}
	op.transfer = protocol.Transfer{
		Buf: op.buffer.data, Off: h.off, Write: h.kind == kindWrite, FUA: h.fua, Limit: s.limitOf(h),
		Caller: op, Executor: op.transfer.Executor,
	}
	s.running++
	c.received = append(c.received, op)
	if h.kind == kindWrite {
		return c.conn.readPayload(op.buffer.data) // an error ends the stream before the write starts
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
func (op *operation) start() {
	s := op.served
	if op.off > s.size-int64(op.length) {
		s.size = s.export.Size() // it may have grown
	}
	switch {
	case s.aborted.Load():
		op.finish(context.Canceled)
	case s.carrier == nil || op.buffer.data == nil || op.check(s.size) != nil:
		op.startWorker()
	default:
		if len(s.batch) == 0 {
			s.session.batches = append(s.session.batches, s)
		}
		s.batch = append(s.batch, &op.transfer)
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
		op := t.Caller.(*operation) //nolint:errcheck // accept has set it
		if t.Done {
			op.finish(nil)
		} else {
			op.startWorker()
		}
	}
}

// cancelledCost is the memory that a cancelled operation still takes in the workers' queue. It bounds that queue.
const cancelledCost = 1 << 10

// startWorker queues the blocking call. If the stream ends first, the operation ends without a worker: the calls of
// other nodes may block all workers, and may be waiting for this node's expulsion.
func (op *operation) startWorker() {
	s := op.served
	claim := context.AfterFunc(s.ctx, func() {
		s.chargeVolume(cancelledCost)
		post(s.session.lane, func() { op.finish(context.Canceled) })
	})
	s.volume.workers.Run(s.image, func() {
		if !claim() {
			s.chargeVolume(-cancelledCost)
			return
		}
		err := op.execute(protocol.WithLimit(s.ctx, op.transfer.Limit))
		post(s.session.lane, func() { op.finish(err) })
	})
	uring.Delegate()
}

func (s *servedStream) chargeVolume(cost int64) {
	s.volume.used.Add(cost)
	s.session.server.budget.free.Add(-cost)
}

// check validates the range of a request, with the errors of NBD.
func (op *operation) check(size int64) error {
	length := int64(op.length)
	switch {
	case op.off > size-length && op.kind.isChange():
		return fmt.Errorf("%d bytes at %d are beyond the image's %d: %w", length, op.off, size, unix.ENOSPC)
	case op.off > size-length, (op.off|length)&(op.served.block-1) != 0:
		return fmt.Errorf("%d bytes at %d are not whole blocks of the image's %d: %w", length, op.off, size, unix.EINVAL)
	}
	return nil
}

// execute makes the blocking call. It runs on a worker.
func (op *operation) execute(ctx context.Context) error {
	export := op.served.export
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := op.check(export.Size()); err != nil {
		return err
	}
	switch op.kind {
	case kindRead:
		return export.Read(ctx, op.buffer.data, op.off)
	case kindWrite:
		return export.Write(ctx, op.buffer.data, op.off, op.fua)
	case kindUnmap:
		return export.WriteZeroes(ctx, op.off, int64(op.length), nbd.ZeroOptions{})
	default:
		return export.Flush(ctx)
	}
}

func (op *operation) finish(err error) {
	s := op.served
	if err != nil {
		op.status = nbd.RequestStatus(err)
		op.message = err.Error()
	}
	s.volume.used.Add(-op.cost)
	s.session.reply(op)
	s.leave()
}
