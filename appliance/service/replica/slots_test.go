package replica

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/replica/roles"
)

func TestWaitingPointKeepsItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := newSendSlots()
		step := func(h *slotHolder, urgent, served bool) *slotHolder {
			t.Helper()
			if h == nil {
				h = &slotHolder{slots: slots}
				t.Cleanup(h.release)
			}
			if err := h.take(t.Context(), urgent); !served {
				apitest.WantRefusal(t, err, api.Busy, "is queued")
				h.endStep()
			} else if err != nil {
				t.Fatal(err)
			}
			return h
		}
		var sending *slotHolder
		for range maxTransfers {
			sending = step(nil, false, true)
		}
		first, second := step(nil, false, false), step(nil, false, false)
		sending.endStep()
		step(sending, false, false)
		step(second, false, false)
		step(first, false, true).endStep()

		second.endStep() // it has nothing to send any more
		step(sending, false, true)

		step(first, false, false)
		step(first, true, true)
		for range maxFinals - 1 {
			step(nil, true, true)
		}
		step(nil, true, false)
	})
}

// The record has no database here, so to store a problem would panic.
func TestStepAfterItsTermStoresNothing(t *testing.T) {
	record := &stepRecord{first: &roles.Record{}}
	record.checkTerm = func() error {
		if record.first == nil {
			return context.Canceled
		}
		return nil
	}
	if _, err := (&roles.Engine{Store: record}).Step(t.Context()); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
