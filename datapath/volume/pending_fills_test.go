package volume

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// fillInProgress is an image with a delegated block, and a fill of that block whose read has not ended. The device has
// other data there, so a read that returns the fill's data has hit the cache.
type fillInProgress struct {
	im      *Image
	data    []byte
	endRead func(error) // called on the lane
}

func beginFill(t *testing.T) *fillInProgress {
	t.Helper()
	store := readcache.New(1<<20, slog.New(slog.DiscardHandler))
	t.Cleanup(store.Close)
	im, _ := openGrantedWith(t, func(r *uring.Ring) Lane { return r }, Options{ReadCache: store})
	_, a, request := im.beginDelegationRequest(0)
	extents := []layout.Extent{{DevOff: 1 << 19, Len: readcache.BlockSize, State: layout.Shared}}
	im.acceptDelegations(a, request, protocol.Delegation{Extents: extents})
	im.v.SetCachedBlocks(CacheShared)
	store.Admit(readcache.Key{}, 0)
	eventually.True(t, "the cache has memory", func() bool { taken, _ := store.Usage(); return taken > 0 })
	f := &fillInProgress{im: im, data: bytes.Repeat([]byte{7}, readcache.BlockSize)}
	f.onLane(t, func() {
		view := im.view.Load()
		keys, _ := im.cacheKeysOf(view, extents[0].Range())
		for range 2 { // the second miss is admitted
			f.endRead = im.fillingCache(0, view, keys, f.data, 0, func(error) {})
		}
	})
	return f
}

func (f *fillInProgress) onLane(t *testing.T, fn func()) {
	t.Helper()
	if err := f.im.runOnLane(func(_ int, done func(error)) { fn(); done(nil) }); err != nil {
		t.Fatal(err)
	}
}

// read starts a read of the block on the lane, and returns a channel for its first byte.
func (f *fillInProgress) read(t *testing.T) <-chan byte {
	t.Helper()
	pool, first := f.im.v.opts.Engine.Pool(), make(chan byte, 2)
	buf := pool.Get(readcache.BlockSize)
	f.im.ReadCached(0, buf, 0, false, func(err error) {
		if err != nil && !errors.Is(err, ErrClosed) {
			t.Error(err)
		}
		first <- buf[0]
		pool.Put(buf)
	})
	return first
}

func TestMissWaitsForAFillOfItsAddress(t *testing.T) {
	for name, c := range map[string]struct {
		result error
		hits   int64
	}{"the fill succeeds": {nil, 2}, "the fill fails": {unix.EIO, 0}} {
		t.Run(name, func(t *testing.T) {
			f := beginFill(t)
			var reads []<-chan byte
			f.onLane(t, func() { // in one callback, so that no timer comes between
				reads = append(reads, f.read(t), f.read(t))
				f.endRead(c.result)
			})
			for _, read := range reads {
				if filled := <-read == f.data[0]; filled != (c.result == nil) {
					t.Errorf("the read has the fill's data: %v", filled)
				}
			}
			if hits := f.im.v.Status().CachedRead.IOs; hits != c.hits {
				t.Errorf("%d hits, want %d", hits, c.hits)
			}
		})
	}
}

func TestMissGivesUpAFillThatIsHeld(t *testing.T) {
	f := beginFill(t)
	var read <-chan byte
	began := time.Now()
	f.onLane(t, func() { read = f.read(t) })
	if <-read == f.data[0] || time.Since(began) < maxFillWait {
		t.Error("the read has not waited, or has the data of an unfinished fill")
	}
	f.onLane(t, func() { f.endRead(nil) })
	f.onLane(t, func() {})
	if len(read) > 0 {
		t.Error("the read has completed twice")
	}
}

func TestCloseWaitsForAMissThatWaits(t *testing.T) {
	f := beginFill(t)
	var read <-chan byte
	f.onLane(t, func() { read = f.read(t) })
	if err := f.im.Close(context.Background()); err != nil || len(read) == 0 {
		t.Errorf("Close has returned %v, and %d reads have completed", err, len(read))
	}
}
