package failover

import (
	"testing"
	"testing/synctest"
)

func TestLeavingAVolumeAwaitsOnlyItsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w BackgroundWork
		move, end, _ := w.Begin(t.Context(), "source", "destination")
		other, _, _ := w.Begin(t.Context(), "source")
		left := make(chan func(), 1)
		go func() { left <- w.leave(t.Context(), "destination") }()
		synctest.Wait()
		if move.Err() == nil || other.Err() != nil || len(left) > 0 {
			t.Fatalf("the move: %v; other work: %v; leave has returned: %t", move.Err(), other.Err(), len(left) > 0)
		}
		end()
		synctest.Wait()
		if _, _, err := w.Begin(t.Context(), "destination"); err == nil || len(left) == 0 {
			t.Fatalf("new work: %v; leave has returned: %t", err, len(left) > 0)
		}
		restart := w.changed.Next()
		(<-left)()
		<-restart
		if _, _, err := w.Begin(t.Context(), "destination"); err != nil {
			t.Errorf("after the volume has stayed online: %v", err)
		}
	})
}
