// Package hugepages puts the read cache, and the buffers of fills and of a benchmark's peers, in transparent huge
// pages, like the engine's buffer pool.
//
// A buffer in a huge page is one segment of a disk request, rather than one segment per 4 KiB. On a virtual disk
// this can triple the speed of large transfers, so a comparison with small pages would say little about the programs.
package hugepages

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Size is the size of a huge page in bytes.
const Size = 2 << 20

// fio takes its buffers from malloc. FioEnv makes glibc (2.35 or newer) use a heap of huge pages, and FioFlag moves the
// buffers past the heap's unaligned start.
const (
	FioEnv  = "GLIBC_TUNABLES=glibc.malloc.hugetlb=1:glibc.malloc.mmap_max=0:glibc.malloc.top_pad=67108864"
	FioFlag = "--iomem_align=2m"
)

// Map returns size bytes of resident memory that start at a huge page, and a function that unmaps the memory.
func Map(size int) (memory []byte, unmap func(), err error) {
	all, err := unix.Mmap(-1, 0, size+2*Size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, nil, fmt.Errorf("map %d bytes: %w", size, err)
	}
	_ = unix.Madvise(all, unix.MADV_HUGEPAGE) // if the kernel has no huge pages, neither has the engine
	memory = all[-uintptr(unsafe.Pointer(&all[0]))%Size:][:size]
	clear(memory)
	return memory, func() { _ = unix.Munmap(all) }, nil
}
