package store

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/internal/clock"
)

// A call to a database that is slow but alive succeeds within CallTimeout.
func TestSlowDatabaseAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), CallTimeout)
		defer cancel()
		err := (&KV{}).Retry(ctx, func(ctx context.Context) error {
			if clock.Sleep(ctx, LongestTry-time.Millisecond) != nil {
				return ctx.Err()
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// delayedKV answers each transaction after a delay.
type delayedKV struct {
	clientv3.KV
	delay time.Duration
}

func (k *delayedKV) Txn(ctx context.Context) clientv3.Txn {
	return delayedTxn(func() error { return clock.Sleep(ctx, k.delay) })
}

type delayedTxn func() error

func (d delayedTxn) If(...clientv3.Cmp) clientv3.Txn        { return d }
func (d delayedTxn) Then(...clientv3.Op) clientv3.Txn       { return d }
func (d delayedTxn) Else(...clientv3.Op) clientv3.Txn       { return d }
func (d delayedTxn) Commit() (*clientv3.TxnResponse, error) { return &clientv3.TxnResponse{}, d() }

func TestAttemptsFollowLatency(t *testing.T) {
	const slow, fast, requests = 100 * time.Millisecond, time.Millisecond, 6
	synctest.Test(t, func(t *testing.T) {
		db := &delayedKV{}
		kv := &KV{Etcd: &clientv3.Client{KV: db}}
		commitAll := func(ctx context.Context) (err error) {
			for i := 0; i < requests && err == nil; i++ {
				_, err = kv.Commit(ctx, nil)
			}
			return err
		}
		for _, c := range []struct {
			name         string
			delay, limit time.Duration
			lost         bool // the first attempt gets no answer
			wasted       time.Duration
		}{
			{"a slow database", slow, CallTimeout, false, 0},
			{"a lost request shortly before the deadline", 2 * slow, 3 * time.Second, true, 1500*time.Millisecond + tryPause},
			{"a lost request after the database has recovered", fast, CallTimeout, true, firstTry + tryPause},
		} {
			db.delay = c.delay
			if err := commitAll(t.Context()); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), c.limit)
			began := time.Now()
			err := kv.Retry(ctx, func(ctx context.Context) error {
				if c.lost {
					c.lost = false
					db.delay = fast // under the next leader
					return clock.Sleep(ctx, time.Hour)
				}
				return commitAll(ctx)
			})
			cancel()
			if wasted := time.Since(began) - requests*db.delay; err != nil || wasted != c.wasted {
				t.Errorf("%s: %v spent on failed attempts, want %v; error: %v", c.name, wasted, c.wasted, err)
			}
		}
		kv.noteLatency(time.Second)
		if limit := kv.expectedTry(t.Context()); limit > firstTry*5/4 {
			t.Errorf("one slow transaction gives an attempt %v", limit)
		}
	})
}
