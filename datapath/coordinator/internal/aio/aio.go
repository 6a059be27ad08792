package aio

import (
	"errors"
	"fmt"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// Bounds of what is in flight.
const (
	MaxWrites = 64            // of a batch that are made at once
	Depth     = 3 * MaxWrites // transfers in flight on one context: a write and the fills at its edges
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

// The operations.
const (
	Read  = 0 // IOCB_CMD_PREAD
	Write = 1 // IOCB_CMD_PWRITE
)

// Transfer is one read or write.
type Transfer struct {
	P         []byte // aligned and not on a stack
	Off       int64
	Submitted bool // the kernel has taken it
	Done      bool // all of it was transferred
}

func (t *Transfer) io() *Transfer { return t }

// Request is a Transfer, or a struct that embeds one.
type Request interface{ io() *Transfer }

// aioContext is a context of the kernel's native AIO, used for writes that change a mapping. XFS
// starts these one after the other inside io_submit(2), whereas io_uring would hand each to a
// thread of its own.
type aioContext struct {
	id     uintptr
	blocks [Depth]iocb
	list   [Depth]*iocb
	events [Depth]ioEvent
}

func newAIOContext() (*aioContext, error) {
	a := &aioContext{}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, Depth, uintptr(unsafe.Pointer(&a.id)), 0); errno != 0 {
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

// transfer submits at most Depth reads or writes, waits for all, and marks those that completed in
// full. The buffers are not on a stack, so their addresses do not change.
func (a *aioContext) transfer[R Request](fd int, opcode uint16, writes []R) {
	for i, r := range writes {
		w := r.io()
		a.blocks[i] = iocb{data: uint64(i), opcode: opcode, fd: uint32(fd),
			buf: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(w.P)))), bytes: uint64(len(w.P)), offset: w.Off}
	}
	begun := a.submit(len(writes))
	for _, w := range writes[:begun] {
		w.io().Submitted = true
	}
	for ended := 0; ended < begun; {
		left := uintptr(begun - ended)
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, a.id, left, left, uintptr(unsafe.Pointer(&a.events[0])), 0, 0)
		if errno != 0 { // interrupted: the writes are still in flight
			continue
		}
		for _, e := range a.events[:n] {
			w := writes[e.data].io()
			w.Done = e.res == int64(len(w.P))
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

// Pool holds idle contexts. It grows to the number that were in use at once.
type Pool struct {
	mu   sync.Mutex // guards free
	free []*aioContext
}

func (p *Pool) get() (*aioContext, error) {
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

func (p *Pool) put(a *aioContext) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free = append(p.free, a)
}

// Close destroys all contexts. None may be in use.
func (p *Pool) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var errs []error
	for _, a := range p.free {
		errs = append(errs, a.close())
	}
	p.free = nil
	return errors.Join(errs...)
}

// TransferAll reads or writes all at once, and marks those that completed in full.
func (p *Pool) TransferAll[R Request](fd int, opcode uint16, all []R) {
	switch w := all[0].io(); {
	case len(all) > 1:
		if a, err := p.get(); err == nil { // else the system is out of AIO contexts
			a.transfer(fd, opcode, all)
			p.put(a)
		}
	case opcode == Read:
		n, err := unix.Pread(fd, w.P, w.Off)
		w.Done = err == nil && n == len(w.P)
	default:
		w.Submitted, w.Done = true, filesystem.WriteFull(fd, w.P, w.Off, false) == nil
	}
}
