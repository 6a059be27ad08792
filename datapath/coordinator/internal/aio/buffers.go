package aio

import (
	"sync"
	"time"

	"lunar/datapath/filesystem"
	"lunar/internal/hugepages"
)

// Bounds of the memory for fills.
const (
	BufferSize = 4 << 20 // for one chunk of a batch
	MaxBuffers = 16      // on a volume; further writers wait

	maxIdleTime = time.Minute
)

// Buffer is in huge pages, if the kernel has any. In small pages, each 4 KiB is a segment for the disk, and a large
// transfer is split into several requests. It is outside Go's heap, where the advice to use huge pages would
// outlast it.
type Buffer struct {
	Bytes []byte // of length BufferSize
	unmap func()
}

func newBuffer() Buffer {
	memory, unmap, err := hugepages.Map(BufferSize)
	if err != nil { // the heap may still have room
		return Buffer{Bytes: filesystem.AlignedBuffer(BufferSize), unmap: func() {}}
	}
	return Buffer{Bytes: memory[:BufferSize:BufferSize], unmap: unmap}
}

// Buffers lends buffers for fills. It frees an idle one within maxIdleTime.
type Buffers struct {
	lent chan struct{} // of capacity MaxBuffers

	mu    sync.Mutex // guards the fields below
	idle  []Buffer
	timer *time.Timer // nil unless a call of FreeIdle is due
}

// NewBuffers returns the Buffers of a volume.
func NewBuffers() *Buffers { return &Buffers{lent: make(chan struct{}, MaxBuffers)} }

// Lent returns how many buffers are in use.
func (p *Buffers) Lent() int { return len(p.lent) }

// Get waits for a buffer.
func (p *Buffers) Get() Buffer {
	p.lent <- struct{}{}
	if buf, ok := p.takeIdle(); ok {
		return buf
	}
	return newBuffer()
}

func (p *Buffers) takeIdle() (buf Buffer, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.idle)
	if n == 0 {
		return Buffer{}, false
	}
	buf = p.idle[n-1]
	p.idle = p.idle[:n-1]
	return buf, true
}

// Put returns a buffer, whose memory the caller must not touch again.
func (p *Buffers) Put(buf Buffer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, buf)
	if p.timer == nil {
		p.timer = time.AfterFunc(maxIdleTime, p.FreeIdle)
	}
	<-p.lent
}

// FreeIdle gives the memory of the idle buffers back to the kernel.
func (p *Buffers) FreeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, buf := range p.idle {
		buf.unmap()
	}
	p.idle = nil
	if p.timer != nil {
		p.timer.Stop()
		p.timer = nil
	}
}
