package nbd

import (
	"context"
	"math/bits"
	"sync"
	"unsafe"

	"golang.org/x/sync/semaphore"

	"lunar/internal/memory"
)

// Buffers are for direct I/O: they begin at multiples of alignment. A class holds those of one
// size.
const (
	alignment = 4096
	minClass  = 12 // 4 KiB
	classes   = 14 // up to 32 MiB
)

// poolBuffer is a buffer with its size class.
type poolBuffer struct {
	whole []byte
	class int
	leave func() // releases the buffer's part of the pool's window; nil without a window
}

// bufferPool allocates aligned buffers within a budget of bytes.
type bufferPool struct {
	budget *semaphore.Weighted
	window *memory.BufferWindow // may be nil
	free   [classes]sync.Pool
}

func newPool(bytes int64, shared *memory.Budget) *bufferPool {
	p := &bufferPool{budget: semaphore.NewWeighted(max(bytes, MaxPayload))}
	if shared != nil {
		p.window = shared.NewBufferWindow()
	}
	return p
}

func classOf(n int) int {
	return max(bits.Len(uint(max(n, 1)-1)), minClass) - minClass
}

// get waits for a buffer of at least n bytes. n must not exceed MaxPayload.
func (p *bufferPool) get(ctx context.Context, n int) (_ *poolBuffer, err error) {
	class := classOf(n)
	size := int64(sizeOf(class))
	if err := p.budget.Acquire(ctx, size); err != nil {
		return nil, err
	}
	var leave func()
	if p.window != nil {
		if leave, err = p.window.Acquire(ctx, size); err != nil {
			p.budget.Release(size)
			return nil, err
		}
	}
	b, ok := p.free[class].Get().(*poolBuffer)
	if !ok {
		b = &poolBuffer{whole: AlignedBuffer(sizeOf(class)), class: class}
	}
	b.leave = leave
	return b, nil
}

func sizeOf(class int) int { return 1 << (class + minClass) }

func (p *bufferPool) put(b *poolBuffer) {
	if b == nil {
		return
	}
	leave := b.leave // the next user of b replaces it
	p.free[b.class].Put(b)
	p.budget.Release(int64(len(b.whole)))
	if leave != nil {
		leave()
	}
}

// AlignedBuffer returns a zeroed buffer that is aligned as an Export requires.
func AlignedBuffer(n int) []byte {
	b := make([]byte, n+alignment)
	shift := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) & (alignment - 1))
	return b[shift : shift+n : shift+n]
}
