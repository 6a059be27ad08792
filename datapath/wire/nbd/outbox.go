package nbd

import (
	"runtime"
	"sync"
	"time"
)

// replyQueue sends replies. The first goroutine with a reply becomes the sender. It sends its own
// reply and all others that become ready, each batch in one system call.
type replyQueue struct {
	c       *serverConn
	mu      sync.Mutex // guards ready, sending and err
	ready   []*serverOp
	sending bool
	err     error

	// The current sender owns these.
	batch  []*serverOp
	pieces [][]byte
}

// send takes ownership of op and has its reply sent.
func (q *replyQueue) send(op *serverOp) {
	q.mu.Lock()
	q.ready = append(q.ready, op)
	if q.sending {
		q.mu.Unlock()
		return
	}
	q.sending = true
	q.mu.Unlock()
	runtime.Gosched() // lets other finished workers queue first, for a larger batch
	q.drain()
}

// drain sends until the queue is empty. The caller has set sending.
func (q *replyQueue) drain() {
	q.mu.Lock()
	for len(q.ready) > 0 {
		q.batch, q.ready = q.ready, q.batch[:0]
		failed := q.err != nil
		q.mu.Unlock()
		var err error
		if !failed {
			err = q.write()
		}
		q.release()
		q.mu.Lock()
		if err != nil {
			q.err = err
			_ = q.c.raw.Close() // so that the reader ends, too
		}
	}
	q.sending = false
	q.mu.Unlock()
}

func (q *replyQueue) write() error {
	pieces := q.pieces[:0]
	for _, op := range q.batch {
		pieces = op.reply(pieces, q.c.structured)
	}
	q.pieces = pieces
	_ = q.c.raw.SetWriteDeadline(time.Now().Add(q.c.srv.opts.Limits.Stall))
	if q.c.ctx.Err() != nil {
		_ = q.c.raw.SetWriteDeadline(time.Now().Add(closeGrace))
	}
	err := q.c.stream.send(pieces)
	clear(q.pieces)
	return err
}

func (q *replyQueue) release() {
	for i, op := range q.batch {
		q.c.srv.pool.put(op.buf)
		op.free()
		q.batch[i] = nil
		<-q.c.window
	}
}

// reply appends the encoded reply of op to pieces.
func (op *serverOp) reply(pieces [][]byte, structured bool) [][]byte {
	switch {
	case op.errno != 0 && structured:
		return append(pieces, errorChunk(op.cookie, op.errno, op.message))
	case op.errno != 0 || op.command != cmdRead && op.chunks == nil:
		putSimple(op.head[:], op.errno, op.cookie)
		return append(pieces, op.head[:simpleSize])
	case op.chunks != nil:
		return append(pieces, op.chunks)
	case !structured:
		putSimple(op.head[:], 0, op.cookie)
		return append(pieces, op.head[:simpleSize], op.data())
	case op.length == 0:
		chunkHeader{chunkDone, chunkNone, op.cookie, 0}.put(op.head[:])
		return append(pieces, op.head[:structuredSize])
	}
	chunkHeader{chunkDone, chunkData, op.cookie, 8 + op.length}.put(op.head[:])
	be.PutUint64(op.head[structuredSize:], op.off)
	return append(pieces, op.head[:], op.data())
}
