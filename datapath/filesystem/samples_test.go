package filesystem

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestBurstDoesNotDistortSpreadSamples(t *testing.T) {
	const usual, duringBurst, burst = time.Millisecond, 4 * time.Millisecond, 300 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var samples []time.Duration
		check(t, spreadSamples(t.Context(), latencySamples, maxSampleSpan, func() error {
			took := usual
			if time.Since(began) < burst {
				took = duringBurst
			}
			time.Sleep(took)
			samples = append(samples, took)
			return nil
		}))
		if len(samples) != latencySamples || median(samples) != usual {
			t.Errorf("the median of %v is not %v", samples, usual)
		}
	})
}
