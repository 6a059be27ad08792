package volume

import (
	"testing"
	"time"
)

// Each call that has to wait asks for a retry. On a busy node they come faster than retryInterval.
func TestRetriesAreNotPutOffByMoreRequests(t *testing.T) {
	w := abortUnansweredWrite(t)
	w.c.reachable.Store(true)
	for limit := time.Now().Add(w.v.opts.Redirected / 2); len(w.answer) == 0; {
		if w.v.monitor.scheduleRetry(); time.Now().After(limit) {
			t.Fatal("the call was not retried")
		}
	}
}
