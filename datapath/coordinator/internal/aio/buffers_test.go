package aio

import (
	"testing"
	"unsafe"
)

func TestBuffersBeginWithAHugePage(t *testing.T) {
	buffers := NewBuffers()
	for range MaxBuffers {
		if at := uintptr(unsafe.Pointer(buffers.Get())); at%hugePage != 0 {
			t.Errorf("a buffer begins at %#x", at)
		}
	}
}
