package uring

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"lunar/internal/eventually"
)

// cachedPool returns a pool with caches. At the end of the test, closing the pool must unmap it.
func cachedPool(t testing.TB, slabs int64, caches int) *Pool {
	t.Helper()
	p, err := newPool(slabs * slabSize)
	if err != nil {
		t.Fatal(err)
	}
	p.addCaches(caches)
	t.Cleanup(func() {
		used := p.InUse()
		if err := p.close(); err != nil || used != 0 || !p.unmapped.Load() {
			t.Errorf("close: %v; %d buffers in use; unmapped: %v", err, used, p.unmapped.Load())
		}
	})
	return p
}

type bufferSource interface {
	Get(n int) []byte
	Put(b []byte)
}

// cycle takes up to limit buffers, puts them back and returns their number.
func cycle(from bufferSource, size, limit int) int {
	var all [][]byte
	for range limit {
		if b := from.Get(size); b != nil {
			all = append(all, b)
		}
	}
	for _, b := range all {
		from.Put(b)
	}
	return len(all)
}

// The pool is the default of the largest machine, and each ring has the 16 MiB that a session may hold.
func TestWarmCacheTakesNoLock(t *testing.T) {
	p := cachedPool(t, 1024, MaxRings)
	for size, depth := range map[int]int{PageSize: 256, 128 << 10: 128, MaxBuffer: 16} {
		cycleAll := func() (got int) {
			for i := range p.caches {
				got += cycle(&p.caches[i], size, depth)
			}
			return got
		}
		p.drainCaches()
		cycleAll()
		lock := &p.class[classOf(size)].mu
		lock.Lock()
		timeout := time.AfterFunc(eventually.Limit, lock.Unlock)
		got := cycleAll()
		if !timeout.Stop() || got != MaxRings*depth {
			t.Fatalf("%d of %d buffers of %d bytes, or a cache waited for the pool's lock", got, MaxRings*depth, size)
		}
		lock.Unlock()
	}
}

func TestIdleCachesWithholdNothing(t *testing.T) {
	const slabs = 32
	p := cachedPool(t, slabs, 2)
	sources := []bufferSource{&p.caches[0], &p.caches[1], p}
	sizes := []int{PageSize, MaxBuffer, 64 << 10, PageSize}
	for i := range len(sources) * len(sizes) {
		size := sizes[i%len(sizes)]
		want := slabs * slabSize / size
		if got := cycle(sources[i%len(sources)], size, want+1); got != want {
			t.Errorf("step %d: %d buffers of %d bytes, want %d", i, got, size, want)
		}
		if cached := p.cached(); cached > want/len(p.caches) {
			t.Errorf("step %d: %d of %d buffers stay in a cache", i, cached, want)
		}
	}
}

func TestCacheDoesNotReuseHeldBuffer(t *testing.T) {
	p := cachedPool(t, 16, 1)
	cache := &p.caches[0]
	held := cache.Get(MaxBuffer)
	p.pin(held)
	cache.Put(held)
	if got := cycle(cache, MaxBuffer, 16); got != 15 {
		t.Errorf("%d of 16 buffers are available while the kernel holds one", got)
	}
	p.unpin(held)
}

func TestCacheDetectsDoublePut(t *testing.T) {
	p := cachedPool(t, 4, 2)
	for i, second := range []bufferSource{&p.caches[0], &p.caches[1], p} {
		b := p.caches[0].Get(PageSize)
		p.caches[0].Put(b)
		func() {
			defer func() { _ = recover() }()
			second.Put(b)
			t.Errorf("source %d accepts a buffer that is in a cache", i)
		}()
	}
}

// The pool is so small that the caches are drained while their owners use them.
func TestCachesUnderExhaustion(t *testing.T) {
	p := cachedPool(t, 2, 3)
	var all sync.WaitGroup
	for id, source := range []bufferSource{&p.caches[0], &p.caches[1], &p.caches[2], p} {
		all.Go(func() {
			random := rand.New(rand.NewPCG(uint64(id), 1))
			for range 50000 {
				b := source.Get(PageSize << random.IntN(2))
				if b == nil {
					continue
				}
				b[0] = byte(id)
				cycle(source, PageSize<<random.IntN(4), 2)
				if b[0] != byte(id) {
					t.Error("a buffer has two owners")
				}
				source.Put(b)
			}
		})
	}
	all.Wait()
}

// BenchmarkTwoRings measures one Get and Put on each of two threads.
func BenchmarkTwoRings(b *testing.B) {
	p := cachedPool(b, 64, 2)
	for name, sources := range map[string][]bufferSource{"pool": {p, p}, "caches": {&p.caches[0], &p.caches[1]}} {
		b.Run(name, func(b *testing.B) {
			var all sync.WaitGroup
			for _, source := range sources {
				all.Go(func() {
					for range b.N {
						source.Put(source.Get(PageSize))
					}
				})
			}
			all.Wait()
		})
	}
}
