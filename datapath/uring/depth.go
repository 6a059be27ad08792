package uring

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring/internal/sys"
)

// When a block device's queue is full, the kernel hands further requests to worker threads that
// wait for room, which costs more than the request itself. The excess therefore waits here, under
// one limit for the device and all files on it.

// blockingDepth bounds the operations on a device that blocks, each of which may occupy a worker thread.
const blockingDepth = 128

// reclaimPause is how long a busy ring that has found no spare room leaves the other rings' counters alone.
const reclaimPause = time.Millisecond

// deviceQueue divides the room in one device's queue among the rings. A ring keeps the room of a completed operation
// as a spare for its next one, so a steady load writes only to the ring's own queueUse. A ring that lacks room reclaims
// the spares without the help of their rings, so an idle or stalled ring withholds nothing.
//
// If depth is set, it is the sum of free, all spares and all running operations.
type deviceQueue struct {
	device uint64
	files  int          // registered files that share the queue; guarded by deviceQueues.mu
	depth  int32        // see limit
	share  int          // see limit
	blocks bool         // see Options.Blocks
	free   atomic.Int32 // room that no ring has; negative after a ring has taken its share of a full queue
	uses   []queueUse   // by ring
}

// queueUse is one ring's part of a deviceQueue. Other threads only empty spare.
type queueUse struct {
	running   int // operations in the kernel, if deviceQueue.depth is set
	spare     atomic.Int32
	visited   int           // the ring whose spare this ring has last looked at
	reclaimAt time.Duration // see reclaimPause
	waiting   opList        // for room in the device's queue
	_         [72]byte
}

// limit allows all rings together depth operations in the kernel; 0 means no limit. A ring may
// always use its even share, so that none starves.
func (q *deviceQueue) limit(depth int) {
	q.depth, q.share = int32(depth), max(depth/len(q.uses), 1)
	q.free.Store(q.depth)
}

// hasRoom reports whether r may start another operation on the device.
func (q *deviceQueue) hasRoom(r *Ring) bool {
	use := &q.uses[r.index]
	return q.depth == 0 || use.running < q.share || use.spare.Load() > 0 || q.free.Load() > 0 || q.reclaim(use, r.now)
}

// reclaim frees the spares of one ring after the other until there is room, and reports whether there is.
func (q *deviceQueue) reclaim(use *queueUse, now time.Duration) bool {
	if now < use.reclaimAt {
		return false
	}
	for range q.uses {
		use.visited = (use.visited + 1) % len(q.uses)
		spare := &q.uses[use.visited].spare
		if n := spare.Load(); n > 0 && spare.CompareAndSwap(n, 0) && q.free.Add(n) > 0 {
			return true
		}
	}
	use.reclaimAt = now + reclaimPause
	return false
}

// takeRoom counts an operation that ring i starts on f's device, even if there is no room. f may be nil.
func (f *File) takeRoom(i int) {
	if f == nil || f.queue.depth == 0 {
		return
	}
	use := &f.queue.uses[i]
	use.running++
	// The swap fails only if another ring has reclaimed the spare.
	if n := use.spare.Load(); n == 0 || !use.spare.CompareAndSwap(n, n-1) {
		f.queue.free.Add(-1)
	}
}

// returnRoom undoes takeRoom. While the queue is overcommitted, a ring keeps no room beyond its share.
func (f *File) returnRoom(i int) {
	if f == nil || f.queue.depth == 0 {
		return
	}
	q := f.queue
	use := &q.uses[i]
	use.running--
	if use.running == 0 {
		use.reclaimAt = 0
	}
	if use.running >= q.share && q.free.Load() < 0 {
		q.free.Add(1)
	} else {
		use.spare.Add(1)
	}
}

// startOrQueue starts op, or queues it until its device has room.
func (r *Ring) startOrQueue(op *Op) {
	if op.File == nil {
		r.start(op)
		return
	}
	q := op.File.queue
	waiting := &q.uses[r.index].waiting
	if waiting.empty() && q.hasRoom(r) {
		r.start(op)
		return
	}
	op.state = queued
	if waiting.empty() && !slices.Contains(r.saturated, q) {
		r.saturated = append(r.saturated, q)
	}
	waiting.push(op)
}

// offload leaves a submission to a worker thread. The kernel allows a ring only four of those for each CPU, which a
// stalled device would keep from all other devices, so the first call raises that limit.
func (r *Ring) offload(e *sys.SQE) {
	e.Async()
	if r.hasOffloaded {
		return
	}
	r.hasOffloaded = true
	if err := r.sys.SetMaxWorkers(r.opts.InFlight); err != nil {
		r.log.Warn("a stalled device may delay other devices", "err", err)
	}
}

// refillSaturated starts waiting operations on the devices that have room again.
func (r *Ring) refillSaturated() {
	r.saturated = slices.DeleteFunc(r.saturated, func(q *deviceQueue) bool {
		waiting := &q.uses[r.index].waiting
		for !waiting.empty() && r.inKernel < r.opts.InFlight && q.hasRoom(r) {
			r.start(waiting.pop())
		}
		return waiting.empty()
	})
}

// eachQueue calls fn for every list of operations that wait.
func (r *Ring) eachQueue(fn func(*opList)) {
	fn(&r.queue)
	for _, q := range r.saturated {
		fn(&q.uses[r.index].waiting)
	}
}

// waiting returns the number of operations that are not in the kernel yet.
func (r *Ring) waiting() int {
	n := r.queue.n
	for _, q := range r.saturated {
		n += q.uses[r.index].waiting.n
	}
	return n
}

// deviceQueues holds the queue of every device that has a registered file.
type deviceQueues struct {
	mu  sync.Mutex // guards all and deviceQueue.files
	all map[uint64]*deviceQueue
}

// acquire returns the queue of the block device st, or of the device that holds the regular file
// st. Any other kind of file gets a private queue.
func (d *deviceQueues) acquire(st *unix.Stat_t, rings int, blocks func(device uint64) bool) *deviceQueue {
	var device uint64
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFBLK:
		device = st.Rdev
	case unix.S_IFREG:
		device = st.Dev
	default:
		return &deviceQueue{files: 1, uses: make([]queueUse, rings)}
	}
	device = diskOf(device)
	d.mu.Lock()
	defer d.mu.Unlock()
	q := d.all[device]
	if q == nil {
		q = &deviceQueue{device: device, uses: make([]queueUse, rings)}
		q.limit(queueDepth(device))
		if q.blocks = blocks != nil && blocks(device); q.blocks {
			q.limit(blockingDepth)
		}
		if d.all == nil {
			d.all = make(map[uint64]*deviceQueue)
		}
		d.all[device] = q
	}
	q.files++
	return q
}

// release undoes acquire. The file must have no operation in flight.
func (d *deviceQueues) release(q *deviceQueue) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if q.files--; q.files == 0 {
		delete(d.all, q.device)
	}
}

// diskOf returns the whole disk of a partition, and any other device unchanged.
func diskOf(device uint64) uint64 {
	path := sysBlock(device)
	if _, err := os.Stat(path + "/partition"); err != nil {
		return device
	}
	text, err := os.ReadFile(path + "/../dev")
	if err != nil {
		return device
	}
	major, minor, _ := strings.Cut(strings.TrimSpace(string(text)), ":")
	a, errA := strconv.ParseUint(major, 10, 32)
	b, errB := strconv.ParseUint(minor, 10, 32)
	if errA != nil || errB != nil {
		return device
	}
	return unix.Mkdev(uint32(a), uint32(b))
}

// queueDepth returns nr_requests of a whole disk. It returns 0 if that is unknown, as for a file
// system without a block device.
func queueDepth(disk uint64) int {
	text, err := os.ReadFile(sysBlock(disk) + "/queue/nr_requests")
	if err != nil {
		return 0
	}
	n, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return n
}

func sysBlock(device uint64) string {
	return fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(device), unix.Minor(device))
}
