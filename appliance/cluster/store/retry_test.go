package store

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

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
