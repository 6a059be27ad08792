package uring

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring/internal/sys"
)

// When a block device's queue is full, the kernel hands further requests to worker threads that
// wait for room, which costs more than the request itself. The excess therefore waits here, under
// one limit for the device and all files on it.

// blockingDepth bounds the operations on a device that blocks, each of which may occupy a worker thread.
const blockingDepth = 128

// deviceQueue counts the operations that the rings have in the kernel for one device.
type deviceQueue struct {
	device  uint64
	files   int          // registered files that share the queue; guarded by deviceQueues.mu
	depth   int32        // see limit
	share   int          // see limit
	blocks  bool         // see Options.Blocks
	running atomic.Int32 // operations in the kernel, if depth is set
	uses    []queueUse   // by ring
}

// queueUse is one ring's part of a deviceQueue. Only the ring's thread uses it.
type queueUse struct {
	running int    // operations in the kernel, if deviceQueue.depth is set
	waiting opList // for room in the device's queue
	_       [32]byte
}

// limit allows all rings together depth operations in the kernel; 0 means no limit. A ring may
// always use its even share, so that none starves.
func (q *deviceQueue) limit(depth int) {
	q.depth, q.share = int32(depth), max(depth/len(q.uses), 1)
}

// hasRoom reports whether ring i may start another operation on the device.
func (q *deviceQueue) hasRoom(i int) bool {
	return q.depth == 0 || q.uses[i].running < q.share || q.running.Load() < q.depth
}

// addRunning adds n to the operations that ring i has in the kernel for f's device. f may be nil.
func (f *File) addRunning(i, n int) {
	if f == nil || f.queue.depth == 0 {
		return
	}
	f.queue.uses[i].running += n
	f.queue.running.Add(int32(n))
}

// startOrQueue starts op, or queues it until its device has room.
func (r *Ring) startOrQueue(op *Op) {
	if op.File == nil {
		r.start(op)
		return
	}
	q := op.File.queue
	waiting := &q.uses[r.index].waiting
	if waiting.empty() && q.hasRoom(r.index) {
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
		for !waiting.empty() && r.inKernel < r.opts.InFlight && q.hasRoom(r.index) {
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
