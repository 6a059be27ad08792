package memory

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/limittest"
)

const (
	request     = 1 << 20
	ownRequests = OwnBuffers / request
	allBorrowed = testBudget / borrowedDivisor / HeapFactor / request
)

// fill starts requests until one has to wait.
func fill(t *testing.T, w *BufferWindow) (releases []func()) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	for {
		release, err := w.Acquire(ctx, request)
		if err != nil {
			return releases
		}
		releases = append(releases, release)
	}
}

func releaseAll(releases []func()) {
	for _, release := range releases {
		release()
	}
}

func TestLimitOfOwnBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		defer hold(t, b, testBudget)()
		limittest.Max(t, int64(OwnBuffers), "deadline", func(n int64) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			w := b.NewBufferWindow()
			_, err := w.Acquire(ctx, n-1) // the only request may have any size
			if err != nil {
				t.Error(err)
			}
			_, err = w.Acquire(ctx, 1)
			return err
		})
	})
}

func TestWindowsConvergeToEqualShares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		first, second := b.NewBufferWindow(), b.NewBufferWindow()
		ofFirst := fill(t, first)
		ofSecond := fill(t, second)
		if len(ofFirst) != ownRequests+allBorrowed || len(ofSecond) != ownRequests {
			t.Errorf("%d and %d requests at first", len(ofFirst), len(ofSecond))
		}
		releaseAll(ofFirst)
		ofFirst = fill(t, first)
		ofSecond = append(ofSecond, fill(t, second)...)
		if want := ownRequests + allBorrowed/2; len(ofFirst) != want || len(ofSecond) != want {
			t.Errorf("%d and %d requests, want %d", len(ofFirst), len(ofSecond), want)
		}
		releaseAll(append(ofFirst, ofSecond...))
		wantAllFree(t, b)
	})
}

func TestWindowsYieldToAStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, step := NewBudget(testBudget), make(chan error, 1)
		w := b.NewBufferWindow()
		requests := fill(t, w)
		go func() { step <- reserve(t.Context(), b, testBudget) }()
		synctest.Wait()
		releaseAll(requests[ownRequests+1:])
		if more := fill(t, w); len(more) > 0 || len(step) > 0 {
			t.Errorf("%d requests have passed the step, and %d steps a borrowed buffer", len(more), len(step))
		}
		requests[ownRequests]()
		if err := <-step; err != nil {
			t.Error(err)
		}
		releaseAll(requests[:ownRequests])
		wantAllFree(t, b)
	})
}
