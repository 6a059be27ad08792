package memory

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/limittest"
)

const testBudget = 16 * Unreserved

// hold reserves n bytes, or waits for them, until release is called.
func hold(t *testing.T, b *Budget, n int64) (release func()) {
	done := make(chan struct{})
	go b.Run(t.Context(), func(r *Reservation) error {
		err := r.Grow(n)
		if err == nil {
			<-done
		}
		return err
	})
	synctest.Wait()
	return func() { close(done); synctest.Wait() }
}

func reserve(ctx context.Context, b *Budget, n int64) error {
	return b.Run(ctx, func(r *Reservation) error { return r.Grow(n) })
}

func wantAllFree(t *testing.T, b *Budget) {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.free() != b.size || b.windows != 0 {
		t.Fatalf("%d of %d bytes are free, and %d windows have requests", b.free(), b.size, b.windows)
	}
}

func TestLimitOfUnreservedMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		defer hold(t, b, testBudget)()
		limittest.Max(t, int64(Unreserved), ErrBusy.Error(), func(n int64) error { return reserve(t.Context(), b, n) })
	})
}

func TestLimitOfTheWaitForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		limittest.Max(t, maxWait-1, ErrBusy.Error(), func(d time.Duration) error {
			release := hold(t, b, testBudget)
			if d < maxWait {
				time.AfterFunc(d, release)
			} else {
				defer release()
			}
			return reserve(t.Context(), b, testBudget)
		})
		wantAllFree(t, b)
	})
}

func TestWaitsOfOneRunAddUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		defer hold(t, b, testBudget/2)()
		time.AfterFunc(time.Hour+maxWait/2, hold(t, b, testBudget/2))
		began, calls := time.Now(), 0
		err := b.Run(t.Context(), func(r *Reservation) error {
			calls++
			time.Sleep(time.Hour) // work is no wait
			return r.Grow(int64(calls) * testBudget / 2)
		})
		if waited := time.Since(began) - 2*time.Hour; !errors.Is(err, ErrBusy) || calls != 2 || waited != maxWait {
			t.Errorf("%d calls, and waits of %v: %v", calls, waited, err)
		}
	})
}

func TestLimitOfTheBudget(t *testing.T) {
	for total, want := range map[uint64]int64{0: minBudget, 2*minBudget - 2: minBudget, 1 << 30: 512 << 20} {
		if got := JobsShare(total); got != want {
			t.Errorf("%d bytes of %d, want %d", got, total, want)
		}
	}
}

// If they waited while they hold a part, none of them would end.
func TestGrowingWorkTakesTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		var mu sync.Mutex
		var inUse int64
		use := func(n int64) {
			mu.Lock()
			defer mu.Unlock()
			if inUse += n; inUse > testBudget {
				t.Errorf("%d bytes are in use", inUse)
			}
		}
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				calls := 0
				err := b.Run(t.Context(), func(r *Reservation) error {
					calls++
					var own int64
					defer func() { use(-own) }()
					for n := int64(2 * Unreserved); n <= testBudget; n += Unreserved {
						if err := r.Grow(n); err != nil {
							return err
						}
						use(n - own)
						own = n
						time.Sleep(time.Millisecond)
					}
					return nil
				})
				if err != nil || calls > 5 {
					t.Errorf("%d calls: %v", calls, err)
				}
			})
		}
		all.Wait()
		wantAllFree(t, b)
	})
}

func TestLaterWorkDoesNotPassAWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		release := hold(t, b, testBudget/2)
		served := make(chan int64, 2)
		for _, n := range []int64{2 * testBudget, testBudget / 4} { // the first runs alone
			go b.Run(t.Context(), func(r *Reservation) error {
				err := r.Grow(n)
				if err == nil {
					served <- r.held
				}
				return err
			})
			synctest.Wait()
		}
		release()
		if got := []int64{<-served, <-served}; !slices.Equal(got, []int64{2 * testBudget, testBudget / 4}) {
			t.Errorf("served in the order %v", got)
		}
	})
}

func TestHolderGrowsPastAWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, waiter := NewBudget(testBudget), make(chan error, 1)
		releaseStalled := hold(t, b, testBudget/4)
		err := b.Run(t.Context(), func(r *Reservation) error {
			if err := r.Grow(testBudget / 4); err != nil {
				return err
			}
			go func() { waiter <- reserve(t.Context(), b, testBudget) }()
			synctest.Wait()
			if err := r.Grow(testBudget * 3 / 4); err != nil {
				t.Errorf("with free memory: %v", err)
			}
			return nil
		})
		releaseStalled()
		if err := errors.Join(err, <-waiter); err != nil {
			t.Error(err)
		}
		wantAllFree(t, b)
	})
}

func TestEveryEndReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, failure := NewBudget(testBudget), errors.New("failure")
		err := b.Run(t.Context(), func(r *Reservation) error {
			if err := r.Grow(testBudget); err != nil {
				return err
			}
			r.Shrink(testBudget / 2)
			if err := reserve(t.Context(), b, testBudget/2); err != nil {
				t.Errorf("after Shrink: %v", err)
			}
			return failure
		})
		if !errors.Is(err, failure) {
			t.Errorf("failed work: %v", err)
		}
		wantAllFree(t, b)

		release := hold(t, b, testBudget/2)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		err = b.Run(ctx, func(r *Reservation) error {
			if err := r.Grow(testBudget / 2); err != nil {
				return err
			}
			return r.Grow(testBudget)
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("canceled wait: %v", err)
		}
		release()
		wantAllFree(t, b)
	})
}

func keep(ctx context.Context, b *Budget, n int64) (release func(), err error) {
	return b.Keep(ctx, func(r *Reservation) error { return r.Grow(n) })
}

func TestWaiterThatGivesUpLetsTheNextGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		defer hold(t, b, testBudget/2)()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		go reserve(ctx, b, testBudget)
		synctest.Wait()
		began := time.Now()
		if err := reserve(t.Context(), b, testBudget/2); err != nil || time.Since(began) != time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestJobsKeepHalfOfTheBudgetInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		first, err := keep(t.Context(), b, testBudget/4)
		if err != nil {
			t.Fatal(err)
		}
		large := make(chan error, 1)
		go func() {
			release, err := b.KeepWithin(t.Context(), 2*time.Hour, func(r *Reservation) error {
				return r.Grow(2 * testBudget)
			})
			if err == nil {
				release()
			}
			large <- err
		}()
		synctest.Wait() // it holds up no job that fits
		limittest.Max(t, int64(testBudget/4), ErrBusy.Error(), func(n int64) error {
			release, err := keep(t.Context(), b, n)
			if err == nil {
				release()
			}
			return err
		})
		time.Sleep(time.Hour)
		if len(large) > 0 {
			t.Error("a job beyond the budget has not waited for the other")
		}
		first()
		if err := <-large; err != nil {
			t.Error(err)
		}
		wantAllFree(t, b)
	})
}

func TestRestartedJobWaitsOnlyForWhatItNeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(2 * testBudget)
		lasting, err := keep(t.Context(), b, 2*Unreserved)
		if err != nil {
			t.Fatal(err)
		}
		defer lasting()
		brief, err := keep(t.Context(), b, 5*Unreserved)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(time.Minute, brief)
		release, err := b.Keep(t.Context(), func(r *Reservation) error {
			if err := r.Grow(9 * Unreserved); err != nil {
				return err
			}
			return r.Grow(10 * Unreserved)
		})
		if err != nil {
			t.Fatal(err)
		}
		release()
	})
}

// Another job is in the way of each call, and has ended when the wait begins.
func TestRestartsOfAJobCountAsWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callTime, want = maxWait / 4, 5
		b, calls := NewBudget(4*testBudget), int64(0)
		_, err := b.Keep(t.Context(), func(r *Reservation) error {
			if calls++; calls > want {
				return nil
			}
			time.Sleep(callTime)
			other, err := keep(t.Context(), b, b.size/keptDivisor-r.held)
			if err != nil {
				return err
			}
			defer other()
			return r.Grow((1 + calls) * Unreserved)
		})
		if !errors.Is(err, ErrBusy) || calls != want {
			t.Errorf("%d calls: %v", calls, err)
		}
		wantAllFree(t, b)
	})
}

// Each job holds the lists of one image while the comparison of its next image needs the whole budget.
func TestJobsAndTheirStepsDoNotDeadlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(4 * Unreserved)
		var all sync.WaitGroup
		for range 4 {
			all.Go(func() {
				release, err := b.Keep(t.Context(), func(r *Reservation) error {
					for _, total := range []int64{2 * Unreserved, 3 * Unreserved} {
						if err := reserve(t.Context(), b, testBudget); err != nil {
							return err
						}
						if err := r.Grow(total); err != nil {
							return err
						}
						time.Sleep(time.Second)
					}
					return nil
				})
				if err != nil {
					t.Error(err)
					return
				}
				defer release()
				b.mu.Lock()
				defer b.mu.Unlock()
				if b.kept != 3*Unreserved {
					t.Errorf("%d bytes are kept", b.kept)
				}
			})
		}
		all.Wait()
		wantAllFree(t, b)
	})
}

func TestKeptMemoryMakesStepsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(testBudget)
		release, err := keep(t.Context(), b, testBudget/4)
		if err != nil {
			t.Fatal(err)
		}
		defer release()
		defer hold(t, b, testBudget/2)()
		limittest.Max(t, int64(testBudget/4), ErrBusy.Error(), func(n int64) error { return reserve(t.Context(), b, n) })
	})
}
