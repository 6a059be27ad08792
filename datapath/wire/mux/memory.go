package mux

import (
	"math/bits"
	"sync"
	"sync/atomic"

	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

// memoryBudget bounds the requests in a server. A connection and a volume may each hold no more than they leave free,
// so neither a peer that does not read nor a stalled disk takes it all.
//
// A request counts against its volume only until it is executed, so unread replies do not shut other peers out of the
// volume. A stalled volume may fill the share of a connection, so the connection's other volumes keep a small share
// while its peer reads.
type memoryBudget struct{ free atomic.Int64 }

// smallShare is the divisor of the free memory for that small share.
const smallShare = 32

func (b *memoryBudget) acquire(s *servedStream, cost int64) bool {
	c := s.serverConn
	c.used += cost
	volume, free := s.volume.used.Add(cost), b.free.Add(-cost)
	if max(volume, c.used) <= free || volume <= free/smallShare && !c.conn.sending {
		return true
	}
	s.volume.used.Add(-cost)
	b.release(s, cost)
	return false
}

// release frees the memory of a request that no longer counts against its volume.
func (b *memoryBudget) release(s *servedStream, cost int64) {
	s.serverConn.used -= cost
	b.free.Add(cost)
}

// maxBorrowed is how much a lane takes from the engine's pool, whose registered huge pages make disk I/O cheaper. All
// lanes together take at most a quarter of that pool. The rest is for the node's own initiators.
const maxBorrowed = window

// laneBuffers allocates the payload buffers of one lane. Only that lane uses it.
type laneBuffers struct {
	pool   *uring.BufferCache
	credit int // bytes that may still be borrowed from pool
}

func buffersOf(engine *uring.Engine) []laneBuffers {
	all := make([]laneBuffers, engine.Rings())
	for i := range all {
		all[i] = laneBuffers{pool: engine.Ring(i).Buffers(), credit: min(maxBorrowed, int(engine.Pool().Size())/4/len(all))}
	}
	return all
}

type buffer struct {
	data []byte
	heap *[]byte // nil if data is from the engine's pool
}

// heapBuffers holds aligned buffers by the binary logarithm of their size.
var heapBuffers [21]sync.Pool

func sizeClass(n int) int { return bits.Len(uint(max(n, uring.PageSize) - 1)) }

func (l *laneBuffers) get(n int) buffer {
	class := sizeClass(n)
	if l.credit >= 1<<class {
		if data := l.pool.Get(n); data != nil {
			l.credit -= 1 << class
			return buffer{data: data}
		}
	}
	whole, ok := heapBuffers[class].Get().(*[]byte)
	if !ok {
		whole = new(nbd.AlignedBuffer(1 << class))
	}
	return buffer{data: (*whole)[:n], heap: whole}
}

func (l *laneBuffers) put(b buffer) {
	switch class := sizeClass(len(b.data)); {
	case b.heap != nil:
		heapBuffers[class].Put(b.heap)
	case b.data != nil:
		l.pool.Put(b.data)
		l.credit += 1 << class
	}
}
