package uring

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring/internal/sys"
)

// DenyDiscardCommand makes the kernel refuse the discard command, as an older kernel does.
func DenyDiscardCommand() (undo func()) {
	old := codes[Discard].prep
	codes[Discard].prep = func(_ *Ring, op *Op, e *sys.SQE) { e.Fallocate(op.File.index, 1<<30, op.Offset, op.Length) }
	return func() { codes[Discard].prep = old }
}

// ReplaceDiscardIoctl makes the discard worker call fn in place of the ioctl.
func ReplaceDiscardIoctl(fn func(fd int)) (undo func()) {
	old := blkdiscard
	blkdiscard = func(fd int, _, _ int64) unix.Errno { fn(fd); return 0 }
	return func() { blkdiscard = old }
}

// QueuedDiscards returns the number of discards that wait for the worker.
func QueuedDiscards(e *Engine) int {
	e.discards.mu.Lock()
	defer e.discards.mu.Unlock()
	return len(e.discards.jobs)
}

// AwaitDiscardWorker waits until the worker of a closed engine has ended.
func AwaitDiscardWorker(e *Engine) { <-e.discards.ended }

// Unsubmitted returns the number of requests that are built and not yet handed to the kernel.
func Unsubmitted(r *Ring) int { return r.sys.Pending() }

// Limit sets the queue depth of f's device. It must be called before the device's first use.
func Limit(f *File, n int) { f.queue.limit(n) }

// Running returns the number of operations in the kernel for f's device, which must have a limit.
func Running(f *File) int {
	n := f.queue.depth - f.queue.free.Load()
	for i := range f.queue.uses {
		n -= f.queue.uses[i].spare.Load()
	}
	return int(n)
}

// FreeRoom returns the counter that all rings share for f's device.
func FreeRoom(f *File) int { return int(f.queue.free.Load()) }

// DeviceQueues returns the number of devices that have a registered file.
func DeviceQueues(e *Engine) int {
	e.queues.mu.Lock()
	defer e.queues.mu.Unlock()
	return len(e.queues.all)
}

// QueueDepth returns the queue depth of the block device f.
func QueueDepth(f *os.File) (int, error) {
	var st unix.Stat_t
	err := unix.Fstat(int(f.Fd()), &st)
	return queueDepth(diskOf(st.Rdev)), err
}

// SocketPools returns the number of Pages that are mapped.
func SocketPools(e *Engine) int {
	e.socketPools.mu.Lock()
	defer e.socketPools.mu.Unlock()
	return len(e.socketPools.all)
}

// InTable reports whether f has an entry in the file table.
func InTable(f *File) bool { return f.fixed }

// TableTakesFiles reports whether this kernel's file table is used for more than block devices.
func TableTakesFiles(e *Engine) bool { return !e.rings[0].releasesFilesLate }

// Mapped reports whether the memory of p is mapped.
func Mapped(p *Pages) bool { return !p.unmapped.Load() }

// MaxRegisteredPages is the number of Pages that fit in a ring's buffer table.
const MaxRegisteredPages = maxRegisteredPages

// Registered reports whether p is in its ring's buffer table.
func Registered(p *Pages) bool { return p.bufIndex != noBufIndex }

// Spins returns the number of busy waits that r has begun.
func Spins(r *Ring) int { return r.spins }

// Waits plays waits to a spinPolicy and reports for each whether it spins. A negative duration
// stands for a spin that yields the CPU for that long.
func Waits(underWay int, waits ...time.Duration) (busy []bool) {
	s, now := spinPolicy{limit: defaultSpin}, time.Second
	for _, w := range waits {
		busy = append(busy, s.begin(now, underWay))
		if w < 0 {
			w = -w
			if busy[len(busy)-1] {
				s.yielded(now, now+w)
			} else {
				w = defaultSpin / 4 // a ring that sleeps goes first when it wakes
			}
		}
		now += w
		s.end(now)
	}
	return busy
}
