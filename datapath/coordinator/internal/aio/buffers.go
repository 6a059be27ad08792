package aio

import (
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Bounds of the memory for fills.
const (
	BufferSize = 4 << 20 // for one chunk of a batch
	MaxBuffers = 16      // in use on a volume; further writers wait
)

// Buffers lends buffers for fills. The garbage collector takes idle ones.
type Buffers struct {
	lent chan struct{} // of capacity MaxBuffers
	idle sync.Pool
}

// NewBuffers returns the Buffers of a volume.
func NewBuffers() *Buffers { return &Buffers{lent: make(chan struct{}, MaxBuffers)} }

// Lent returns how many buffers are in use.
func (p *Buffers) Lent() int { return len(p.lent) }

// Get waits for a buffer.
func (p *Buffers) Get() *[BufferSize]byte {
	p.lent <- struct{}{}
	if buf, ok := p.idle.Get().(*[BufferSize]byte); ok {
		return buf
	}
	return newBuffer()
}

const hugePage = 2 << 20

// newBuffer returns a buffer in huge pages, if the kernel has any. In small pages, each 4 KiB is a segment for the
// disk, and a large transfer is split into several requests.
func newBuffer() *[BufferSize]byte {
	mem := make([]byte, BufferSize+hugePage)
	skip := -uintptr(unsafe.Pointer(&mem[0])) & (hugePage - 1)
	buf := (*[BufferSize]byte)(mem[skip:])
	if unix.Madvise(buf[:], unix.MADV_HUGEPAGE) == nil {
		_ = unix.Madvise(buf[:], unix.MADV_DONTNEED) // reused memory has small pages already
	}
	return buf
}

// Put returns a buffer.
func (p *Buffers) Put(buf *[BufferSize]byte) {
	p.idle.Put(buf)
	<-p.lent
}
