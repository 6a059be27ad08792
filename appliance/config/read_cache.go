package config

import "lunar/internal/memory"

const (
	readCacheOff    = -1
	minReadCacheMiB = 16      // the step in which the cache grows
	maxReadCacheMiB = 1 << 20 // the cache's index addresses no more

	defaultCacheDivisor = 32
	maxDefaultCacheMiB  = 1024

	// layoutsAndProgramMiB covers the limits of layouts and snapshot indexes, and lunard with its database.
	layoutsAndProgramMiB = 256
	// cacheIndexDivisor allows for the cache's index, and for the garbage that it lets the heap accumulate.
	cacheIndexDivisor = 32
)

// CacheMiB returns the limit of the read cache for a number of rings and bytes of memory. 0 means no cache.
//
// The cache never returns its memory, so the default takes only what jobs, buffers and layouts leave. A configured size
// may also take as much as the default buffer pool may, since few nodes reach all of their limits at once.
func (e *Engine) CacheMiB(rings int, total uint64) int {
	totalMiB := int(total >> 20)
	jobsMiB := int(memory.JobsShare(total) >> 20)
	room := totalMiB - jobsMiB - e.PoolMiB(rings, total) - layoutsAndProgramMiB
	room -= room / cacheIndexDivisor
	size := min(e.ReadCacheMiB, max(room, lockableMiB(total)))
	if e.ReadCacheMiB == 0 {
		size = min(totalMiB/defaultCacheDivisor, maxDefaultCacheMiB, room)
	}
	if size < minReadCacheMiB {
		return 0
	}
	return size
}

func checkReadCache(c *Config) (problem, remedy string) {
	size := c.Engine.ReadCacheMiB
	if size == 0 || size == readCacheOff {
		return "", ""
	}
	if problem, remedy = intRange(size, minReadCacheMiB, maxReadCacheMiB); problem != "" {
		remedy += ", 0 for the default, or -1 for no cache"
	}
	return problem, remedy
}
