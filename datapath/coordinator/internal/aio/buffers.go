package aio

import (
	"sync"

	"lunar/datapath/filesystem"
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
	return (*[BufferSize]byte)(filesystem.AlignedBuffer(BufferSize))
}

// Put returns a buffer.
func (p *Buffers) Put(buf *[BufferSize]byte) {
	p.idle.Put(buf)
	<-p.lent
}
