package coordinator

import (
	"errors"
	"fmt"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	aioWrites = 64            // of a batch that are made at once
	aioDepth  = 3 * aioWrites // transfers in flight on one context: a write and the fills at its edges
)

// struct iocb and struct io_event of linux/aio_abi.h, little endian.
type iocb struct {
	data   uint64
	_      [2]uint32 // key, flags of the write
	opcode uint16
	_      uint16 // priority
	fd     uint32
	buf    uint64
	bytes  uint64
	offset int64
	_      uint64
	_      [2]uint32 // flags, eventfd
}

type ioEvent struct {
	data, obj uint64
	res, res2 int64
}

const (
	iocbPread  = 0 // IOCB_CMD_PREAD
	iocbPwrite = 1 // IOCB_CMD_PWRITE
)

// aioContext is a context of the kernel's native AIO, used for writes that change a mapping. XFS
// starts these one after the other inside io_submit(2), whereas io_uring would hand each to a
// thread of its own.
type aioContext struct {
	id     uintptr
	blocks [aioDepth]iocb
	list   [aioDepth]*iocb
	events [aioDepth]ioEvent
}

func newAIOContext() (*aioContext, error) {
	a := &aioContext{}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, aioDepth, uintptr(unsafe.Pointer(&a.id)), 0); errno != 0 {
		return nil, fmt.Errorf("io_setup: %w", errno)
	}
	for i := range a.list {
		a.list[i] = &a.blocks[i]
	}
	return a, nil
}

func (a *aioContext) close() error {
	if _, _, errno := unix.Syscall(unix.SYS_IO_DESTROY, a.id, 0, 0); errno != 0 {
		return fmt.Errorf("io_destroy: %w", errno)
	}
	return nil
}

// transfer submits at most aioDepth reads or writes, waits for all, and marks those that completed in
// full. The buffers are on the heap, so their addresses do not change.
func (a *aioContext) transfer(fd int, opcode uint16, writes []*mappingWrite) {
	for i, w := range writes {
		a.blocks[i] = iocb{data: uint64(i), opcode: opcode, fd: uint32(fd),
			buf: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(w.p)))), bytes: uint64(len(w.p)), offset: w.off}
	}
	begun := a.submit(len(writes))
	for _, w := range writes[:begun] {
		w.submitted = true
	}
	for ended := 0; ended < begun; {
		left := uintptr(begun - ended)
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, a.id, left, left, uintptr(unsafe.Pointer(&a.events[0])), 0, 0)
		if errno != 0 { // interrupted: the writes are still in flight
			continue
		}
		for _, e := range a.events[:n] {
			w := writes[e.data]
			w.done = e.res == int64(len(w.p))
		}
		ended += int(n)
	}
}

// submit submits the first n control blocks and returns how many the kernel took.
func (a *aioContext) submit(n int) (begun int) {
	for begun < n {
		done, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, a.id, uintptr(n-begun), uintptr(unsafe.Pointer(&a.list[begun])))
		switch {
		case errno == unix.EINTR:
		case errno != 0 || done == 0:
			return begun
		default:
			begun += int(done)
		}
	}
	return begun
}

// aioPool holds idle contexts. It grows to the number that were in use at once.
type aioPool struct {
	mu   sync.Mutex // guards free
	free []*aioContext
}

func (p *aioPool) get() (*aioContext, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.free)
	if n == 0 {
		return newAIOContext()
	}
	a := p.free[n-1]
	p.free = p.free[:n-1]
	return a, nil
}

func (p *aioPool) put(a *aioContext) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free = append(p.free, a)
}

// close destroys all contexts. None may be in use.
func (p *aioPool) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var errs []error
	for _, a := range p.free {
		errs = append(errs, a.close())
	}
	p.free = nil
	return errors.Join(errs...)
}
