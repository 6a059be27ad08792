package config

import "cmp"

// The buffer pool and the zero-copy pages are locked memory. Both grow with the number of rings, up to a small share
// of the machine's memory.
const (
	lockedDivisor = 8
	minLockedMiB  = 32

	poolMiBPerRing = 64
	basePoolMiB    = 256 // for up to four rings
	// Each ring registers the whole pool, and the kernel's accounting of huge pages takes quadratic time.
	maxDefaultPoolMiB = 1024

	zeroCopyMiBPerRing = 128 // 16 sessions
)

// PoolMiB returns the size of the buffer pool for a number of rings and bytes of memory.
func (e *Engine) PoolMiB(rings int, memory uint64) int {
	wanted := min(max(rings*poolMiBPerRing, basePoolMiB), maxDefaultPoolMiB)
	return cmp.Or(e.BufferPoolMiB, min(wanted, lockableMiB(memory)))
}

// ZeroCopyMiB returns the bound on the pages of all sessions that read without a copy. The pages are mapped on demand.
func ZeroCopyMiB(rings int, memory uint64) int {
	return min(rings*zeroCopyMiBPerRing, lockableMiB(memory))
}

func lockableMiB(memory uint64) int { return int(max(memory>>20/lockedDivisor, minLockedMiB)) }
