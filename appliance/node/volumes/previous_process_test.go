package volumes

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestQueuesAreFailedThroughoutTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := map[string]int{}
		end := keepFailingQueues(t.Context(), []string{"a", "b"}, func(path string) (bool, error) {
			calls[path]++
			return false, nil
		})
		time.Sleep(4*outageInterval + time.Millisecond)
		end()
		time.Sleep(time.Minute)
		if calls["a"] != 5 || calls["b"] != 5 {
			t.Error(calls)
		}
	})
}
