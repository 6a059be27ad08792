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
var ErrRetry = errors.New("changed concurrently")

// Retry repeats attempt, which must be idempotent, until it succeeds, fails permanently or ctx
// ends.
func (kv *KV) Retry(ctx context.Context, attempt func(context.Context) error) error {
	limit := firstTry
	for n := 0; ; n++ {
		if n > shortTries {
			limit = min(2*limit, LongestTry)
		}
		one, cancel := context.WithTimeout(ctx, max(limit, kv.expectedTry(ctx)))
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

// requestsPerTry is how many consecutive requests an attempt gets time for. Ending another node's session takes seven.
const requestsPerTry = 8

// noteLatency updates the estimated latency with the duration of a transaction; the session's renewals keep it current.
// The estimate falls at once and rises in steps, because a single slow transaction often comes just before a change of
// leader, which needs short attempts. Concurrent calls may lose a sample.
func (kv *KV) noteLatency(took time.Duration) {
	step := 2*time.Duration(kv.latency.Load()) + firstTry/requestsPerTry
	kv.latency.Store(int64(min(took, step, LongestTry/requestsPerTry)))
}

// expectedTry returns how long an attempt may take at the database's recent latency. Shorter attempts would all time
// out, and add load to a database that is slow already. The result leaves ctx the time for a second attempt.
func (kv *KV) expectedTry(ctx context.Context) time.Duration {
	expected := requestsPerTry * time.Duration(kv.latency.Load())
	if deadline, ok := ctx.Deadline(); ok {
		return min(expected, time.Until(deadline)/2)
	}
	return expected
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
