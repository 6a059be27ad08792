package eventually

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// failureRecorder keeps the message with which a test would have ended.
type failureRecorder struct {
	testing.TB
	message string
}

func (r *failureRecorder) Fatalf(format string, args ...any) {
	r.message = fmt.Sprintf(format, args...)
}

func TestReturnsSoonAfterTheConditionHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := time.Now().Add(time.Minute)
		True(t, "a minute", func() bool { return !time.Now().Before(due) })
		if late := time.Since(due); late < 0 || late > longestPause {
			t.Errorf("returned %v after the condition held", late)
		}
	})
}

func TestFailsWithTheLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, began := &failureRecorder{TB: t}, time.Now()
		NoError(r, "the mount", func() error { return errors.New("busy") })
		if r.message != "waited 1m30s for the mount: busy" || time.Since(began) < Limit {
			t.Errorf("after %v: %q", time.Since(began), r.message)
		}
	})
}

func TestLooksAgainAfterAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		looks := 0
		True(t, "the second look", func() bool {
			time.Sleep(2 * Limit)
			looks++
			return looks == 2
		})
	})
}
