package clusterfs

import (
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const sector = 512

// roundDown and roundUp round to whole sectors.
func roundDown(n int64) int64 { return n &^ (sector - 1) }
func roundUp(n int64) int64   { return roundDown(n + sector - 1) }

// laneBridge runs I/O on the lanes for requests that each block a goroutine.
type laneBridge struct {
	lanes   int
	post    func(int, func()) error
	buffers Buffers
	slots   chan struct{} // one is held per I/O on a lane
	next    atomic.Uint32
	idle    sync.Pool // of *laneCall
}

func newLaneBridge(o *Options) *laneBridge {
	return &laneBridge{lanes: o.Lanes, post: o.Post, buffers: o.Buffers, slots: make(chan struct{}, MaxInFlight)}
}

func (b *laneBridge) getCall() *laneCall {
	if e, ok := b.idle.Get().(*laneCall); ok {
		return e
	}
	return newLaneCall()
}

// laneCall is one operation on a lane. Its callbacks are allocated once.
type laneCall struct {
	begin  func(lane int, done func(error))
	lane   int
	run    func()
	finish func(error)
	result chan error
}

func newLaneCall() *laneCall {
	e := &laneCall{result: make(chan error, 1)}
	e.finish = func(err error) { e.result <- err }
	e.run = func() { e.begin(e.lane, e.finish) }
	return e
}

// do calls begin on a lane and waits for completion. It cannot be cancelled: the operation owns the
// buffer and has its own time limit.
func (b *laneBridge) do(begin func(lane int, done func(error))) error {
	b.slots <- struct{}{}
	defer func() { <-b.slots }()
	e := b.getCall()
	defer b.idle.Put(e)
	e.begin, e.lane = begin, int(b.next.Add(1)%uint32(b.lanes))
	defer func() { e.begin = nil }()
	if err := b.post(e.lane, e.run); err != nil {
		return fmt.Errorf("lane %d: %w", e.lane, err)
	}
	return <-e.result
}

// How long an I/O waits for a buffer while the pool is exhausted, and how often it polls.
const (
	bufferWaitLimit = 30 * time.Second
	bufferPeriod    = time.Millisecond
)

// buffer takes a buffer from the pool. The caller must put it back.
func (b *laneBridge) buffer(n int) ([]byte, error) {
	p := b.buffers.Get(n)
	for until := time.Now().Add(bufferWaitLimit); p == nil; p = b.buffers.Get(n) {
		if time.Now().After(until) {
			return nil, fmt.Errorf("no buffer of %d bytes within %v: %w", n, bufferWaitLimit, syscall.ENOMEM)
		}
		time.Sleep(bufferPeriod)
	}
	return p, nil
}

// read reads whole sectors into a buffer from the pool and returns it.
func (b *laneBridge) read(im Image, off int64, n int) ([]byte, error) {
	p, err := b.buffer(n)
	if err != nil {
		return nil, err
	}
	if err := b.do(func(lane int, done func(error)) { im.ReadCached(lane, p, off, true, done) }); err != nil {
		b.buffers.Put(p)
		return nil, err
	}
	return p, nil
}

// write copies data into an aligned, registered buffer and writes it.
func (b *laneBridge) write(im Image, data []byte, off int64) error {
	p, err := b.buffer(len(data))
	if err != nil {
		return err
	}
	defer b.buffers.Put(p)
	copy(p, data)
	return b.writePooled(im, p, off)
}

// writePooled writes whole sectors from the start of a buffer from the pool.
func (b *laneBridge) writePooled(im Image, p []byte, off int64) error {
	return b.do(func(lane int, done func(error)) { im.Write(lane, p, off, false, done) })
}

// writeBytes writes a range that is unaligned or extends the image.
func (b *laneBridge) writeBytes(im Image, data []byte, off int64) error {
	return b.do(func(lane int, done func(error)) { im.WriteBytes(lane, data, off, done) })
}

// size returns the image's size after all completed changes, on any node.
func (b *laneBridge) size(im Image) (int64, error) {
	err := b.do(im.Settle)
	return im.Size(), err
}

// lengthInside returns how many of the n bytes at off lie inside the image.
func (b *laneBridge) lengthInside(im Image, off, n int64) (int64, error) {
	if off+n <= im.Size() {
		return n, nil
	}
	size, err := b.size(im) // another node may have resized it
	return min(n, max(0, size-off)), err
}

func (b *laneBridge) flush(im Image) error { return b.do(im.Flush) }

// discard unmaps the whole sectors from off to end, and zeroes the partial ones at the edges.
func (b *laneBridge) discard(im Image, off, end int64) error {
	first, last := min(roundUp(off), end), max(roundDown(end), off)
	if first >= last {
		return b.writeBytes(im, make([]byte, end-off), off)
	}
	err := b.do(func(lane int, done func(error)) { im.Unmap(lane, first, last-first, done) })
	for _, edge := range [][2]int64{{off, first}, {last, end}} {
		if err == nil && edge[0] < edge[1] {
			err = b.writeBytes(im, make([]byte, edge[1]-edge[0]), edge[0])
		}
	}
	return err
}
