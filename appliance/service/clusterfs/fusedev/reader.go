package fusedev

import (
	"fmt"
	"math"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
)

// The kernel has one queue of requests, and would wake every lane that watched it. So only the first of Options.Lanes
// watches the device. A lane that has enough to do passes the reading on to a lane that has less. A light load
// therefore stays on one lane, and no other thread is woken for it.
const (
	// minCost is the least that a transfer adds to its lane's load.
	minCost = 64 << 10
	// loadStep is the load from which a lane looks for another: 48 small transfers, or three of 1 MiB.
	loadStep = 48 * minCost
	// fullLevel is the level of a lane that has no room for another transfer like its last.
	fullLevel = math.MaxInt32
	// maxBatch bounds the requests that are read before the lane does other work.
	maxBatch = 64
)

// costOf returns the load of a transfer of n bytes, which is at least the size of its buffer.
func costOf(n int) int { return uring.BufferSize(max(n, minCost)) }

// laneReader reads requests on one lane, and serves their transfers there.
type laneReader struct {
	server *Server
	index  int // in Server.readers
	lane   Lane
	readFn func()

	// Only the lane uses these fields.
	head  [headSize / 8]uint64 // the request's first bytes
	body  []byte               // the rest
	iov   [2]unix.Iovec
	stop  func(stopped func()) // ends the lane's use of the device
	free  []*Transfer
	load  int // the cost of the transfers in flight
	ended bool

	_         [64]byte
	level     atomic.Int32 // load in whole steps, or fullLevel
	scheduled atomic.Bool  // readFn is posted
	_         [64]byte
}

func newLaneReader(s *Server, index int) (*laneReader, error) {
	size := s.o.Mount.MaxWrite
	body, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, fmt.Errorf("buffer of %d bytes: %w", size, err)
	}
	r := &laneReader{server: s, index: index, lane: s.o.Lanes[index], body: body}
	r.stop = func(stopped func()) { stopped() }
	r.readFn = func() {
		r.scheduled.Store(false)
		r.readRequests()
	}
	for range s.o.Transfers {
		r.free = append(r.free, newTransfer(r))
	}
	return r, nil
}

// readRequests reads and dispatches a batch of requests. If more may be left, it arranges for a lane to read those.
func (r *laneReader) readRequests() {
	s := r.server
	if r.ended || r.passOn() {
		return
	}
	for range maxBatch {
		if !s.hasCapacity() {
			return
		}
		n, e := r.read()
		switch e {
		case 0:
			level := r.level.Load()
			r.dispatch(n)
			if r.level.Load() > level && r.passOn() {
				return
			}
		case unix.EINTR, unix.ENOENT: // ENOENT: the request was interrupted
		case unix.EAGAIN:
			return
		default:
			s.stopReading(e)
			return
		}
	}
	// Transfers that complete at once add no load, so a backlog also gets the next lane's help.
	s.logPostError(r.scheduleRead())
	s.logPostError(r.next().scheduleRead())
}

func (r *laneReader) next() *laneReader { return r.server.readers[(r.index+1)%len(r.server.readers)] }

// passOn leaves the reading to the first of the least loaded lanes, unless no lane has less to do than this one.
func (r *laneReader) passOn() bool {
	best, lowest := r, r.level.Load()
	for _, other := range r.server.readers {
		if lowest == 0 {
			break
		}
		if level := other.level.Load(); level < lowest {
			best, lowest = other, level
		}
	}
	return best != r && best.scheduleRead() == nil
}

// scheduleRead queues readRequests behind the lane's other work. Any goroutine may call it.
func (r *laneReader) scheduleRead() error {
	if r.scheduled.Swap(true) {
		return nil
	}
	err := r.lane.Post(r.readFn)
	if err != nil {
		r.scheduled.Store(false)
	}
	return err
}

func (r *laneReader) hasRoom(cost int) bool {
	return len(r.free) > 0 && r.load+cost <= r.server.o.Bytes/len(r.server.readers)
}

// addLoad adds the cost of a transfer that begins, or the negated cost of a transfer that has ended.
func (r *laneReader) addLoad(cost int) {
	r.load += cost
	level := int32(r.load / loadStep)
	if cost > 0 && !r.hasRoom(cost) {
		level = fullLevel
	}
	if level != r.level.Load() {
		r.level.Store(level)
	}
}

// end stops the lane's reading. Transfers in flight run to completion.
func (r *laneReader) end() {
	r.ended = true
	r.finishIfIdle()
}

// finishIfIdle completes the lane's part of the shutdown once no transfer is in flight.
func (r *laneReader) finishIfIdle() {
	if !r.ended || r.load > 0 || r.stop == nil {
		return
	}
	stop := r.stop
	r.stop = nil
	stop(r.server.readerStopped)
}
