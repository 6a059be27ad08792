package replica

import (
	"errors"
	"testing"
	"testing/synctest"

	"lunar/appliance/node/volumes"
)

// A volume cannot go offline while a call of the other site has one of its images open.
func TestLeaveVolumeAwaitsAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := &Service{}
		svc.runner = newNodeRunner(svc)
		call, end, err := svc.runner.beginAnswer(t.Context(), "volume")
		if err != nil {
			t.Fatal(err)
		}
		left := make(chan func(), 1)
		go func() { left <- svc.LeaveVolume(t.Context(), &volumes.Volume{ID: "volume"}) }()
		synctest.Wait()
		if call.Err() == nil || len(left) > 0 {
			t.Errorf("the call's context has %v; LeaveVolume has returned: %t", call.Err(), len(left) > 0)
		}
		if _, _, err := svc.runner.beginAnswer(t.Context(), "volume"); !errors.Is(err, errVolumeUnavailable) {
			t.Errorf("a new call got %v", err)
		}
		end()
		synctest.Wait()
		if len(left) == 0 {
			t.Error("LeaveVolume still waits")
		}
	})
}
