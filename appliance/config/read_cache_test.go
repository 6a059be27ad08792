package config

import "testing"

func TestReadCacheTakesWhatOtherLimitsLeave(t *testing.T) {
	for _, c := range []struct{ configured, pool, rings, memory, want int }{
		{rings: 1},
		{rings: 1, memory: 512},
		{rings: 1, memory: 720}, // 14 MiB are left
		{rings: 1, memory: 736, want: 20},
		{rings: 1, memory: 1024, want: 32},
		{rings: 1, memory: 2048, want: 64},
		{rings: 64, memory: 2048, want: 64},
		{rings: 64, memory: 1 << 20, want: 1024},
		{pool: 1024, rings: 1, memory: 2048},
		{configured: -1, rings: 1, memory: 1 << 20},
		{configured: 16, rings: 1, memory: 256, want: 16},
		{configured: 4096, rings: 1, memory: 512, want: 64},
		{configured: 4096, rings: 1, memory: 4096, want: 1488},
		{configured: 4096, rings: 8, memory: 16384, want: 4096},
	} {
		e := Engine{ReadCacheMiB: c.configured, BufferPoolMiB: c.pool}
		if got := e.CacheMiB(c.rings, uint64(c.memory)<<20); got != c.want {
			t.Errorf("%+v: the cache has %d MiB", c, got)
		}
	}
}
