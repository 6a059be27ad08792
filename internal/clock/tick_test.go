package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTicksCoincide(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := time.Now().Add(UntilTick(time.Second))
		for range 50 {
			time.Sleep(137 * time.Millisecond)
			wait := UntilTick(time.Second)
			if wait <= 0 || wait > time.Second || time.Now().Add(wait).Sub(first)%time.Second != 0 {
				t.Fatalf("a wait of %v at %v after the first tick", wait, time.Since(first))
			}
		}
	})
}
