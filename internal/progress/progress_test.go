package progress

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestLimitCountsOnlyTimeWithoutProgress(t *testing.T) {
	const limit, work = 5 * time.Minute, 3 * time.Hour
	seconds := func(d time.Duration) uint64 { return uint64(d / time.Second) }
	for name, c := range map[string]struct {
		sample      func(ctx context.Context, elapsed time.Duration) (uint64, error)
		least, most time.Duration
	}{
		"no progress": {func(context.Context, time.Duration) (uint64, error) { return 7, nil }, limit, limit},
		"no answer": {func(ctx context.Context, _ time.Duration) (uint64, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		}, limit, limit},
		"errors": {func(_ context.Context, elapsed time.Duration) (uint64, error) {
			return seconds(elapsed), errors.New("refused")
		}, limit, limit},
		"long work that then hangs": {func(_ context.Context, elapsed time.Duration) (uint64, error) {
			return seconds(min(elapsed, work)), nil
		}, work + limit - Interval, work + limit},
		"a step of other work every 10 s": {func(_ context.Context, elapsed time.Duration) (uint64, error) {
			return seconds(elapsed) / 10, nil
		}, limit, limit * 3 / 2},
		"steps without end": {func(_ context.Context, elapsed time.Duration) (uint64, error) {
			return seconds(elapsed), nil
		}, 24 * time.Hour, 24 * time.Hour},
		"a step of other work each minute": {func(_ context.Context, elapsed time.Duration) (uint64, error) {
			return seconds(elapsed) / 60, nil
		}, limit, 2 * limit},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				outer, cancelOuter := WithLimit(t.Context(), 2*limit)
				defer cancelOuter()
				ctx, cancel := WithLimit(outer, limit)
				defer cancel()
				defer Watch(ctx, func(ctx context.Context) (uint64, error) { return c.sample(ctx, time.Since(began)) })()
				child, stop := context.WithTimeout(ctx, 48*time.Hour)
				defer stop()
				<-child.Done()
				took := time.Since(began)
				outerEnded := outer.Err() != nil && took < maxDuration
				if took < c.least || took > c.most || !errors.Is(child.Err(), context.DeadlineExceeded) || outerEnded {
					t.Errorf("ended after %v with %v; the outer limit: %v", took, child.Err(), outer.Err())
				}
			})
		})
	}
}

func TestLimitEndsWithItsParent(t *testing.T) {
	parent, end := context.WithCancelCause(t.Context())
	cause := errors.New("the job was canceled")
	before, cancel := WithLimit(parent, time.Hour)
	defer cancel()
	end(cause)
	<-before.Done()
	after, cancel := WithLimit(parent, time.Hour)
	defer cancel()
	for _, ctx := range []context.Context{before, after} {
		if Report(ctx); !errors.Is(ctx.Err(), context.Canceled) || !errors.Is(context.Cause(ctx), cause) {
			t.Errorf("%v, because %v", ctx.Err(), context.Cause(ctx))
		}
	}
}
