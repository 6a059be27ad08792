package uring_test

import (
	"slices"
	"testing"
	"time"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
)

// TestSubmitsWithinBatch lets whole batches complete at once, each completion starting an
// operation: the first ones must be with the kernel long before the last completion is handled.
func TestSubmitsWithinBatch(t *testing.T) {
	const depth, rounds = 64, 100
	e := uringtest.Open(t, uring.Options{})
	r, done := e.Ring(0), make(chan struct{})
	ops, left, live, built := make([]uring.Op, depth), depth*rounds, depth, 0
	for i := range ops {
		ops[i].Done = func(op *uring.Op) {
			built = max(built, uring.Unsubmitted(r))
			if left--; left > 0 {
				r.Submit(op)
			} else if live--; live == 0 {
				close(done)
			}
		}
	}
	if err := r.Post(func() {
		for i := range ops {
			r.Submit(&ops[i])
		}
	}); err != nil {
		t.Fatal(err)
	}
	select {
	case <-done:
	case <-time.After(waitLimit):
		t.Fatal("operations do not end")
	}
	if built > depth*5/8 {
		t.Errorf("%d of %d operations were built before any was submitted", built, depth)
	}
}

// TestSubmitsWithinCallback starts a burst of operations in one callback, as one receive of many commands does.
func TestSubmitsWithinCallback(t *testing.T) {
	const depth = 32
	e := uringtest.Open(t, uring.Options{})
	done := make(chan struct{}, depth)
	var submittedAt []int
	onRing(t, e, func(r *uring.Ring) {
		for i := range depth {
			r.Submit(&uring.Op{Done: func(*uring.Op) { done <- struct{}{} }})
			if uring.Unsubmitted(r) == 0 {
				submittedAt = append(submittedAt, i+1)
			}
		}
	})
	if want := []int{4, 8, 16, 32}; !slices.Equal(submittedAt, want) {
		t.Errorf("submitted after %v operations, want %v", submittedAt, want)
	}
	for range depth {
		<-done
	}
}

// TestSubmitsBeforeUnhandledCompletions starts operations early in a long batch. The batch's other completions keep no
// device busy, so they must not delay the submission.
func TestSubmitsBeforeUnhandledCompletions(t *testing.T) {
	const depth, restarted = 64, 16
	e := uringtest.Open(t, uring.Options{})
	unsubmitted := make(chan int, 1)
	onRing(t, e, func(r *uring.Ring) {
		handled := 0
		for range depth {
			r.Submit(&uring.Op{Done: func(*uring.Op) {
				handled++
				if handled <= restarted {
					r.Submit(&uring.Op{Done: func(*uring.Op) {}})
				} else if handled == depth {
					unsubmitted <- uring.Unsubmitted(r)
				}
			}})
		}
	})
	if n := <-unsubmitted; n != 0 {
		t.Errorf("%d operations waited for the end of the batch", n)
	}
}
