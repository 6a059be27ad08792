package volume

import (
	"testing"
	"time"

	"lunar/internal/limittest"
)

func TestLimitOfTheLayoutCache(t *testing.T) {
	limittest.Long(t)
	const windowBytes = testWindowExtents * 36
	cache := NewLayoutCache(NodeLayouts.limit, time.Hour)
	var held, wanted int64
	for held == wanted && cache.Size() <= 2*MaxLayoutCache {
		c := openWindows(t, cache)
		c.demand(t, 0, 64)
		held += c.held(0, 64)
		wanted += 64
	}
	covered := held * testWindowExtents * (64 << 10) >> 30
	t.Logf("%d bytes cover %d GiB in extents of 64 KiB", cache.Size(), covered)
	if size := cache.Size(); size > MaxLayoutCache+windowBytes || size < MaxLayoutCache-2*windowBytes || covered < 170 {
		t.Errorf("%d of %d windows are held in %d bytes", held, wanted, size)
	}
}
