package fairpool

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestBlockedKeysLeaveWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, keys, each = 128, 40, 200
		p := New[int](size)
		release := make(chan struct{})
		var started atomic.Int32
		for key := range keys {
			before := started.Load()
			for range each {
				p.Run(key, func() {
					started.Add(1)
					<-release
				})
			}
			synctest.Wait()
			if got := started.Load() - before; key == 0 && got != size/4 || key < 12 && got == 0 {
				t.Errorf("key %d has %d workers", key, got)
			}
		}
		if got := started.Load(); got != size {
			t.Errorf("%d functions run, want %d", got, size)
		}
		close(release)
		p.Wait()
		if got := started.Load(); got != keys*each || len(p.keys) != 0 {
			t.Errorf("%d of %d functions have run, and %d keys remain", got, keys*each, len(p.keys))
		}
	})
}
