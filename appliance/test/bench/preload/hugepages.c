/*
 * A library for LD_PRELOAD that puts the I/O buffers of tgtd and SPDK in transparent huge pages, like lunard's.
 * It needs no reserved pages and changes no setting of the machine.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <malloc.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { HUGE_PAGE = 2 << 20, HEAP = 512 << 20 };

/* tgtd allocates a buffer for each command. All buffers come from one heap that never shrinks. */
__attribute__((constructor)) static void prepare_heap(void)
{
	mallopt(M_MMAP_MAX, 0);
	mallopt(M_TOP_PAD, HEAP);
	mallopt(M_TRIM_THRESHOLD, -1);
	uintptr_t filler = (uintptr_t)malloc(2 * HUGE_PAGE); /* covers the heap's unaligned start */
	uintptr_t start = (filler + 2 * HUGE_PAGE) & -(uintptr_t)HUGE_PAGE;
	madvise((void *)start, (uintptr_t)sbrk(0) - start, MADV_HUGEPAGE);
	/* malloc has touched the page after the filler, which is therefore small. */
	void *volatile rest = malloc(HUGE_PAGE);
	(void)rest;
}

/* With --no-huge, DPDK prefers shared memory, which has small pages by default. Its fallback is anonymous memory. */
int memfd_create(const char *name, unsigned flags)
{
	if (strcmp(name, "nohuge") == 0) {
		errno = ENOSYS;
		return -1;
	}
	return (int)syscall(SYS_memfd_create, name, flags);
}

void *mmap(void *address, size_t length, int protection, int flags, int fd, off_t offset)
{
	void *memory = (void *)syscall(SYS_mmap, address, length, protection, flags, fd, offset);
	if (memory != MAP_FAILED && (flags & MAP_ANONYMOUS) && length >= HUGE_PAGE)
		madvise(memory, length, MADV_HUGEPAGE);
	return memory;
}

void *mmap64(void *address, size_t length, int protection, int flags, int fd, off64_t offset)
{
	return mmap(address, length, protection, flags, fd, offset);
}
