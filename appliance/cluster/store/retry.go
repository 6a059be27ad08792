package store

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"lunar/internal/clock"
)

// A proposal to a leader that dies gets no answer, so the first attempts are short. Later ones are
// longer, for a database that is only slow.
const (
	firstTry      = 200 * time.Millisecond
	shortTries    = 10
	LongestTry    = 2 * time.Second
	tryPause      = 20 * time.Millisecond
	conflictPause = time.Millisecond // pause after ErrRetry
)

// ErrRetry asks Retry for another attempt: another writer interfered, or an earlier attempt took
// effect.
var ErrRetry = errors.New("changed in between")

// Retry repeats attempt, which must be idempotent, until it succeeds, fails permanently or ctx
// ends.
func (kv *KV) Retry(ctx context.Context, attempt func(context.Context) error) error {
	limit := firstTry
	for n := 0; ; n++ {
		if n > shortTries {
			limit = min(2*limit, LongestTry)
		}
		one, cancel := context.WithTimeout(ctx, limit)
		err := attempt(one)
		cancel()
		if err == nil || isPermanent(err) {
			return err
		}
		pause := tryPause
		if errors.Is(err, ErrRetry) {
			pause = conflictPause
		}
		if clock.Sleep(ctx, pause) != nil {
			return fmt.Errorf("%w: %w", ErrUnavailable, err)
		}
	}
}

// isPermanent reports whether a retry cannot cure err.
func isPermanent(err error) bool {
	if errors.Is(err, ErrRetry) {
		return false
	}
	return !errors.Is(err, ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled) ||
		errors.Is(err, rpctypes.ErrNoSpace)
}

// Long-running watches restart from a full read periodically, which bounds the harm of one that has
// failed silently.
const (
	RereadEvery = 15 * time.Second
	RereadPause = 50 * time.Millisecond
)
