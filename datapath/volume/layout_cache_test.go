package volume

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

const (
	testWindow        = 1 << minWindowShift
	testWindowExtents = 1024
	testCacheWindows  = 20 // fit into the cache, about
)

// windowGranter is a coordinator of one image with fragmented windows.
type windowGranter struct {
	protocol.Coordinator
	im         *Image
	generation atomic.Uint64
	requests   atomic.Int32
	released   bool // it does not know Regrant
}

func newTestCache(idleTime time.Duration) *LayoutCache {
	return NewLayoutCache(testCacheWindows*testWindowExtents*36, idleTime)
}

// openWindows opens an image of 64 windows, of which none is granted, on a volume of its own.
func openWindows(t *testing.T, cache *LayoutCache) *windowGranter {
	v, c := testVolume(1), &windowGranter{}
	v.opts.Layouts = cache
	v.term.Store(newTerm(c, 1))
	cache.add(v)
	c.im = newImage(v, "a")
	v.images[1] = c.im
	g := c.emptyGrant(layout.Range{Len: 64 * testWindow})
	g.Extents = []layout.Extent{{Len: g.Size}}
	if err := c.im.newAttachment(v.term.Load()).activate(g, 1); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *windowGranter) emptyGrant(r layout.Range) protocol.Grant {
	return protocol.Grant{Call: protocol.Call{Image: 1, Epoch: 1}, Generation: c.generation.Add(1),
		Size: 64 * testWindow, Range: r}
}

func (c *windowGranter) grant(window, extents int64) {
	g := c.emptyGrant(layout.Range{Off: window * testWindow, Len: testWindow})
	for off, n := g.Range.Off, testWindow/extents; off < g.Range.End(); off += n {
		g.Extents = append(g.Extents, layout.Extent{FileOff: off, DevOff: 2 * off, Len: n, State: layout.Written})
	}
	c.im.attached.Load().Publish(g)
}

func (c *windowGranter) Regrant(_ context.Context, _ protocol.Call, _ protocol.HolderID, r layout.Range) error {
	if c.requests.Add(1); c.released {
		return unix.EOPNOTSUPP
	}
	c.grant(r.Off/testWindow, testWindowExtents)
	return nil
}

// use records n I/Os to a window, and waits for the request that they cause.
func (c *windowGranter) use(t *testing.T, window int64, n int) {
	for range n {
		c.im.recordUse(c.im.view.Load(), window*testWindow)
	}
	eventually.True(t, "the end of the request", func() bool { return !c.im.v.regranting.Load() })
}

// demand uses windows [from, to), and grants each as a coordinator does for the first I/O.
func (c *windowGranter) demand(t *testing.T, from, to int64) {
	for window := from; window < to; window++ {
		c.use(t, window, 1)
		c.grant(window, testWindowExtents)
		c.use(t, window, 1)
	}
}

// held counts the windows in [from, to) that are granted.
func (c *windowGranter) held(from, to int64) (n int64) {
	for window := from; window < to; window++ {
		if _, direct := c.im.view.Load().Direct(window*testWindow, true); direct {
			n++
		}
	}
	return n
}

func TestGrantsForOtherNodesEvictNothing(t *testing.T) {
	cache := newTestCache(0)
	busy, idle := openWindows(t, cache), openWindows(t, cache)
	busy.demand(t, 0, 10)
	for window := range int64(64) {
		idle.grant(window, testWindowExtents)
	}
	busy.demand(t, 10, 12)
	if busy.held(0, 12) != 12 || idle.held(0, 64) == 0 || cache.Size() > cache.limit {
		t.Errorf("%d windows in use and %d others take %d bytes of %d",
			busy.held(0, 12), idle.held(0, 64), cache.Size(), cache.limit)
	}
	busy.im.dropView()
	idle.im.dropView()
	if cache.Size() != 0 {
		t.Errorf("%d bytes are left", cache.Size())
	}
}

func TestWorkingSetBeyondTheCacheAsksForNothing(t *testing.T) {
	cache := newTestCache(time.Hour)
	c := openWindows(t, cache)
	c.demand(t, 0, 60)
	before := c.held(0, 60)
	for range 3 {
		for window := range int64(60) {
			c.use(t, window, missesPerRequest)
		}
	}
	if c.requests.Load() != 0 || c.held(0, 60) != before || before < testCacheWindows-2 || cache.Size() > cache.limit {
		t.Errorf("%d requests; %d windows, then %d in %d bytes", c.requests.Load(), before, c.held(0, 60), cache.Size())
	}
	if c.grant(63, freeExtents); c.held(63, 64) != 1 {
		t.Error("a contiguous window was refused")
	}
}

func TestLeastRecentlyUsedWindowsMakeRoom(t *testing.T) {
	cache := newTestCache(time.Minute)
	old, young := openWindows(t, cache), openWindows(t, cache)
	old.demand(t, 0, 30)
	full, now := old.held(0, 30), time.Now()
	cache.makeRoom(0, now.Add(-time.Hour))
	for window := range int64(10) {
		old.use(t, window, 1)
	}
	old.im.appendIdleWindows(nil, now.Add(-time.Hour/2))
	young.demand(t, 0, 1)
	if young.use(t, 0, missesPerRequest-2); young.held(0, 1) != 0 || old.held(0, 30) != full {
		t.Fatal("a window was evicted for a few I/Os")
	}
	young.use(t, 0, 1)
	if young.held(0, 1) != 1 || old.held(0, 10) != 10 || old.held(0, 30) < full-4 || cache.Size() > cache.limit {
		t.Errorf("%d new, %d recent and %d older windows in %d bytes",
			young.held(0, 1), old.held(0, 10), old.held(10, 30), cache.Size())
	}
}

// fullCache returns a cache of the real size, of which other images use all but room bytes.
func fullCache(room int64) *LayoutCache {
	cache := NewLayoutCache(MaxLayoutCache, time.Hour)
	cache.size.Store(MaxLayoutCache - room)
	return cache
}

func TestFirstGrantOfAnImageMayUseTheLastEighth(t *testing.T) {
	c := openWindows(t, fullCache(1<<20))
	c.demand(t, 37, 38)
	c.grant(38, testWindowExtents)
	if c.held(37, 38) != 1 || c.held(38, 39) != 0 {
		t.Errorf("it holds %d windows that it uses, and %d others", c.held(37, 38), c.held(38, 39))
	}
}

func TestSmallWindowNeedsLittleRoom(t *testing.T) {
	cache := fullCache(1 << 20)
	c := openWindows(t, cache)
	c.grant(0, 2*freeExtents) // for another node
	if c.held(0, 1) != 0 {
		t.Fatal("an unused window took the last eighth")
	}
	if c.use(t, 0, missesPerRequest); c.held(0, 1) != 1 {
		t.Error("a small window was not asked for")
	}
	if cache.makeRoom(4096*36, time.Now()) {
		t.Error("there is room for a window of which only one step is known")
	}
}

func TestCoordinatorWithoutRegrantIsSeldomAsked(t *testing.T) {
	c := openWindows(t, newTestCache(time.Hour))
	c.released = true
	c.demand(t, 0, 1)
	c.im.evict(layout.Range{Len: testWindow})
	for range 5 {
		c.use(t, 0, missesPerRequest)
	}
	if c.requests.Load() != 1 || !c.im.windows.Load().at(0).forgotten.Load() {
		t.Errorf("%d requests, or the window will not be asked for again", c.requests.Load())
	}
}

func TestRecordingAUseDoesNotAllocate(t *testing.T) {
	c := openWindows(t, newTestCache(time.Hour))
	for _, when := range []string{"before", "after"} {
		c.im.mu.Lock() // nor does it lock
		if n := testing.AllocsPerRun(200, func() { c.im.recordUse(c.im.view.Load(), 4096) }); n != 0 {
			t.Errorf("%v allocations %s the first grant", n, when)
		}
		c.im.mu.Unlock()
		c.demand(t, 0, 1)
	}
}

func TestWindowsOfAGrowingImage(t *testing.T) {
	small := newWindowTable(3*testWindow, nil)
	small.at(2 * testWindow).forgotten.Store(true)
	for _, size := range []int64{5 * testWindow, layout.MaxSize} {
		grown := newWindowTable(size, small)
		if grown.at(size-1) == nil || !grown.at(2*testWindow).forgotten.Load() ||
			len(grown.windows) > 1<<maxWindowBits {
			t.Errorf("%d bytes have %d windows, or lose a flag", size, len(grown.windows))
		}
	}
}
