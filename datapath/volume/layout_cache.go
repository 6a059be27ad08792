package volume

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// MaxLayoutCache bounds the memory of the layouts that a process holds, over all its volumes and images.
const MaxLayoutCache = 96 << 20

// windowIdleTime is how long a window must be unused before it is evicted for another. A window is also asked for at
// most once in this time.
const windowIdleTime = 10 * time.Second

// LayoutCache limits the memory of the layouts of the images of some volumes.
//
// A holder may always forget a grant: the coordinator still recalls the range, and the recall still finds the I/O in
// flight. So an image forgets the window of a grant that does not fit, and its I/O there goes through the coordinator.
// A grant never evicts another window, since it may have been meant for another node. Only repeated I/O in a forgotten
// window does, and only windows that are idle. If the windows in use do not fit, nothing is evicted or asked for.
type LayoutCache struct {
	limit    int64
	idleTime time.Duration
	size     atomic.Int64

	mu        sync.Mutex // guards the fields below; no other lock is taken under it
	volumes   map[*Volume]struct{}
	nextSweep time.Time
}

// NodeLayouts is the LayoutCache of the volumes that name no other.
var NodeLayouts = NewLayoutCache(MaxLayoutCache, windowIdleTime)

// NewLayoutCache returns a cache of limit bytes, which evicts only windows that have not been used for idleTime.
func NewLayoutCache(limit int64, idleTime time.Duration) *LayoutCache {
	return &LayoutCache{limit: limit, idleTime: idleTime, volumes: map[*Volume]struct{}{}}
}

// Size returns the bytes that the layouts take.
func (c *LayoutCache) Size() int64 { return c.size.Load() }

// limitFor returns the size up to which a window may grow. The last eighth is left to windows that are used, so that
// grants for other nodes cannot crowd those out.
func (c *LayoutCache) limitFor(used bool) int64 {
	if used {
		return c.limit
	}
	return c.limit - c.limit/8
}

func (c *LayoutCache) add(v *Volume) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.volumes[v] = struct{}{}
}

func (c *LayoutCache) remove(v *Volume) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.volumes, v)
}

// smallWindowBytes is less than the memory of one step of a grant. A forgotten window that had no more was therefore
// not just a step of a larger one.
const smallWindowBytes = 64 << 10

// roomFor returns the room that is demanded for a window that had that many bytes when it was forgotten. It is more
// than that, since the window may have been incomplete, and must not be forgotten again at once.
func (c *LayoutCache) roomFor(bytes int64) int64 {
	least := c.limit / 16
	if bytes <= smallWindowBytes {
		least = min(least, smallWindowBytes)
	}
	return min(max(2*bytes, least), c.limit/2)
}

// makeRoom evicts idle windows, the least recently used first, and reports whether there is room then for a window
// that had that many bytes when it was forgotten.
func (c *LayoutCache) makeRoom(bytes int64, now time.Time) bool {
	allowed := c.limit - c.roomFor(bytes)
	if c.Size() <= allowed {
		return true
	}
	var idle []idleWindow
	for _, v := range c.beginSweep(now) {
		for _, im := range v.openImages() {
			idle = im.appendIdleWindows(idle, now)
		}
	}
	slices.SortFunc(idle, func(a, b idleWindow) int { return a.lastUse.Compare(b.lastUse) })
	for _, w := range idle {
		if c.Size() <= min(allowed, c.limitFor(false)) { // more than is needed, so that sweeps are rare
			break
		}
		w.im.evict(w.Range)
	}
	return c.Size() <= allowed
}

// beginSweep returns the volumes, or none if the last sweep was only a moment ago.
func (c *LayoutCache) beginSweep(now time.Time) []*Volume {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Before(c.nextSweep) {
		return nil
	}
	c.nextSweep = now.Add(c.idleTime / 10)
	return slices.Collect(maps.Keys(c.volumes))
}

func (v *Volume) layoutCache() *LayoutCache { return cmp.Or(v.opts.Layouts, NodeLayouts) }
