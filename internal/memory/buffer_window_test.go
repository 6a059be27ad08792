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

// The requests are those of a stalled disk, and do not end.
func TestWindowsYieldToAStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		stalled, began := fill(t, b.NewBufferWindow()), time.Now()
		err := b.Run(t.Context(), func(r *Reservation) error {
			if err := r.Grow(testBudget); err != nil {
				return err
			}
			if waited := time.Since(began); waited > 0 {
				t.Errorf("the step has waited for %v", waited)
			}
			releaseAll(stalled)
			requests := fill(t, b.NewBufferWindow())
			if len(requests) != ownRequests {
				t.Errorf("%d requests beside the step", len(requests))
			}
			releaseAll(requests)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		wantAllFree(t, b)
	})
}

func TestWaitingStepLeavesFreeMemoryToWindows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		release := hold(t, b, testBudget/2)
		defer hold(t, b, testBudget)()
		defer release()
		if got := len(fill(t, b.NewBufferWindow())); got != ownRequests+allBorrowed {
			t.Errorf("%d requests", got)
		}
	})
}
