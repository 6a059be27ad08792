package stream

import (
	"context"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"lunar/internal/memory"
)

const ownBatches = memory.OwnBuffers / batchMemory

// The disk is so slow that the last batches wait at the receiver for longer than a silent request may take.
func TestShortMemorySlowsATransfer(t *testing.T) {
	for name, limit := range map[string]func(*testRig){
		"sender":   func(r *testRig) { r.opts.Memory = memory.NewBudget(0) },
		"receiver": func(r *testRig) { r.farMemory = memory.NewBudget(0) },
	} {
		inBubble(t, func(t *testing.T, r *testRig) {
			limit(r)
			var mu sync.Mutex
			writing, most := 0, 0
			count := func(n int) {
				mu.Lock()
				defer mu.Unlock()
				writing += n
				most = max(most, writing)
			}
			r.addNew(randomBytes(1, FirstConnections*smallBatch)).onWrite = func(context.Context) error {
				count(1)
				defer count(-1)
				time.Sleep(time.Minute)
				return nil
			}
			requests := make(chan struct{}, 10*FirstConnections)
			r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
				requests <- struct{}{}
				serve()
			}
			r.transfer()
			if most != ownBatches || len(requests) != FirstConnections {
				t.Errorf("%s: %d batches at once, and %d requests", name, most, len(requests))
			}
		})
	}
}

func TestWaitingBatchesEndWithASilentSender(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.farMemory = memory.NewBudget(0)
		r.addNew(make([]byte, mib))
		r.open()
		served, start := make(chan struct{}), time.Now()
		r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
			serve()
			served <- struct{}{}
		}
		for range FirstConnections {
			silent, w := io.Pipe()
			defer w.Close()
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, r.opts.URL, silent)
			req.ContentLength = mib
			go r.opts.Client.Do(req)
			go w.Write(zeroBlock[:readStep/2]) // which sends the header
		}
		for range FirstConnections {
			<-served
		}
		if took := time.Since(start); took > 2*stallLimit {
			t.Errorf("the last request ended after %v", took)
		}
	})
}
