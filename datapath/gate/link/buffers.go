package link

import (
	"unsafe"

	"lunar/datapath/wire/nbd"
)

// Aligned returns n zeroed bytes that can be a request's Data.
func Aligned(n int) []byte { return nbd.AlignedBuffer(n) }

func address(p []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(p))) }

func aligned(p []byte) bool { return address(p)%Alignment == 0 }

// buffers divides a fixed amount of memory among requests. It is not safe for concurrent use.
type buffers struct {
	memory []byte
	used   []bool // by page
	first  int    // no page before this one is free
}

// newBuffers allocates size bytes, a multiple of Alignment.
func newBuffers(size int) *buffers {
	return &buffers{memory: Aligned(size), used: make([]bool, size/Alignment)}
}

func pagesOf(n int) int { return (n + Alignment - 1) / Alignment }

// get returns n > 0 bytes for a request's Data, or nil if there is no room. It takes the lowest addresses that fit, so
// small requests stay in the processor's cache and leave room for large ones.
func (b *buffers) get(n int) []byte {
	start := b.first
	for page := start; page < len(b.used); page++ {
		if b.used[page] {
			start = page + 1
			continue
		}
		if page+1-start < pagesOf(n) {
			continue
		}
		if start == b.first {
			b.first = page + 1
		}
		b.mark(start, n, true)
		return b.memory[start*Alignment:][:n:n]
	}
	return nil
}

// put takes back a result of get.
func (b *buffers) put(p []byte) {
	start := int(address(p)-address(b.memory)) / Alignment
	b.mark(start, len(p), false)
	b.first = min(b.first, start)
}

func (b *buffers) mark(start, n int, used bool) {
	for page := range pagesOf(n) {
		b.used[start+page] = used
	}
}
