package operation

import (
	"context"
	"sync"
	"time"

	"lunar/internal/clock"
)

// DatabaseTimeout bounds one call to the cluster database, and the wait for other nodes to apply a
// record.
const DatabaseTimeout = 10 * time.Second

// RecordTimeout bounds a write to the database that is retried later.
const RecordTimeout = 2 * time.Second

// lockPoll is the interval between the attempts of CanLock.
const lockPoll = 10 * time.Millisecond

// CanLock reports whether mu can be read-locked within the given time. It is a liveness check for
// locks that are held only briefly.
func CanLock(ctx context.Context, mu *sync.RWMutex, within time.Duration) bool {
	for end := time.Now().Add(within); ; {
		if mu.TryRLock() {
			mu.RUnlock()
			return true
		}
		if clock.Sleep(ctx, lockPoll) != nil {
			return false
		}
		if time.Now().After(end) {
			return false
		}
	}
}
