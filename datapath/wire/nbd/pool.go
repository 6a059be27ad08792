package nbd

import (
	"context"
	"math/bits"
	"sync"
	"unsafe"

	"golang.org/x/sync/semaphore"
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
}

// bufferPool allocates aligned buffers within a budget of bytes.
type bufferPool struct {
	budget *semaphore.Weighted
	free   [classes]sync.Pool
}

func newPool(bytes int64) *bufferPool {
	return &bufferPool{budget: semaphore.NewWeighted(max(bytes, MaxPayload))}
}

func classOf(n int) int {
	return max(bits.Len(uint(max(n, 1)-1)), minClass) - minClass
}

// get waits for a buffer of at least n bytes. n must not exceed MaxPayload.
func (p *bufferPool) get(ctx context.Context, n int) (*poolBuffer, error) {
	class := classOf(n)
	if err := p.budget.Acquire(ctx, int64(sizeOf(class))); err != nil {
		return nil, err
	}
	if b, ok := p.free[class].Get().(*poolBuffer); ok {
		return b, nil
	}
	return &poolBuffer{whole: AlignedBuffer(sizeOf(class)), class: class}, nil
}

func sizeOf(class int) int { return 1 << (class + minClass) }

func (p *bufferPool) put(b *poolBuffer) {
	if b == nil {
		return
	}
	p.free[b.class].Put(b)
	p.budget.Release(int64(len(b.whole)))
}

// AlignedBuffer returns a zeroed buffer that is aligned as an Export requires.
func AlignedBuffer(n int) []byte {
	b := make([]byte, n+alignment)
	shift := int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) & (alignment - 1))
	return b[shift : shift+n : shift+n]
}
