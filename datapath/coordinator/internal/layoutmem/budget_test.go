package layoutmem

import (
	"testing"
	"testing/synctest"
	"time"
)

// A region that a write has described again must be granted before the next trim, unless memory is really short.
func TestPauseBetweenTrims(t *testing.T) {
	const settleTime = 500 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		timeOfTrim := func(excess int64) time.Duration {
			b, began := New(1<<20, settleTime), time.Now()
			b.layouts.Store(b.limit.Load() + excess)
			b.trim()
			return time.Since(began)
		}
		if took := timeOfTrim(urgentExcess); took < 2*settleTime {
			t.Errorf("slightly above the limit, the next trim can follow after %v", took)
		}
		if took := timeOfTrim(urgentExcess + 1); took != urgentTrimPause {
			t.Errorf("far above the limit, the next trim waits for %v", took)
		}
	})
}
