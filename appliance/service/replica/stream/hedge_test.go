package stream

import (
	"context"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/internal/seeds"
)

func TestDelayedBatchIsHedged(t *testing.T) {
	const stall = 10 * time.Second
	for name, c := range map[string]struct {
		size       int64
		roundTrip  time.Duration
		duplicates int64
	}{
		"fast link":      {16 * mib, 50 * time.Millisecond, 1},
		"slow link":      {16 * mib, 300 * time.Millisecond, 0},
		"small transfer": {2 * mib, 50 * time.Millisecond, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, r *testRig) {
				r.addNew(randomBytes(1, c.size))
				r.opts.Connections = MaxConnections
				var posted, delayed atomic.Int64
				r.around = func(_ http.ResponseWriter, req *http.Request, serve func()) {
					posted.Add(req.ContentLength)
					time.Sleep(c.roundTrip)
					if delayed.CompareAndSwap(0, req.ContentLength) {
						time.Sleep(stall)
					}
					serve()
				}
				began := time.Now()
				s := r.open()
				s.poster.hedger.observe(headerSize, time.Millisecond) // a tiny batch says nothing of the link
				counts := r.finish(s)
				if extra := posted.Load() - counts.Wire; extra != c.duplicates*delayed.Load() {
					t.Errorf("%d bytes were duplicated; the delayed batch has %d", extra, delayed.Load())
				}
				if took := time.Since(began); (took < stall) != (c.duplicates > 0) {
					t.Errorf("the transfer took %v", took)
				}
			})
		})
	}
}

// The point must not be committed while the overtaken request still writes.
func TestFinishWaitsForAnOvertakenBatch(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.opts.Connections = MaxConnections
		var delayed, written atomic.Bool
		r.addNew(randomBytes(1, 16*mib)).onWrite = func(context.Context) error {
			if !delayed.Swap(true) {
				time.Sleep(time.Second)
				written.Store(true)
			}
			return nil
		}
		if err := r.open().Run(t.Context()); err != nil || written.Load() {
			t.Fatalf("the slow batch was not overtaken: %v", err)
		}
		if err := r.receiver.Finish(t.Context()); err != nil || !written.Load() {
			t.Fatalf("Finish did not wait for the slow batch: %v", err)
		}
	})
}

// Batches of every kind are duplicated, and either copy may be applied first.
func TestImagesArriveThroughHedging(t *testing.T) {
	hedges := 0
	for _, seed := range seeds.List(t, 20) {
		inBubble(t, func(t *testing.T, r *testRig) {
			t.Logf("seed %d", seed)
			rng := rand.New(rand.NewPCG(seed, 2))
			for range 6 {
				addRandomImage(r, rng)
			}
			var mu sync.Mutex
			delay := func(context.Context) error {
				mu.Lock()
				d := time.Duration(rng.Int64N(int64(time.Second)))
				mu.Unlock()
				time.Sleep(d)
				return nil
			}
			for _, f := range r.files {
				f.onWrite = delay
			}
			r.around = func(_ http.ResponseWriter, req *http.Request, serve func()) {
				delay(req.Context())
				serve()
			}
			s := r.open()
			s.poster.hedger.observe(1<<30, time.Millisecond)
			r.finish(s)
			hedges += s.poster.hedger.hedges
		})
	}
	if hedges == 0 {
		t.Error("no batch was duplicated")
	}
}

func TestDuplicatesFitTheReceiver(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.opts.Connections = MaxConnections
		r.addNew(randomBytes(1, (MaxConnections-1)*smallBatch)).onWrite = func(context.Context) error {
			time.Sleep(2 * stallLimit)
			return nil
		}
		var requests atomic.Int64
		r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
			requests.Add(1)
			serve()
		}
		s := r.open()
		s.poster.hedger.observe(1<<30, time.Millisecond)
		r.finish(s)
		if n := requests.Load(); n <= MaxConnections || n > maxReceiving {
			t.Errorf("a stalled disk caused %d requests", n)
		}
	})
}
