package fencedevices

import (
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/machines"
)

func TestUnknownOwnUUIDIsAskedAgain(t *testing.T) {
	svc := &Service{Node: "n1", Machines: &machines.Relay{Node: "n1"}} // without a machine agent
	v := svc.check(t.Context(), records.FenceDevice{Node: "n1", UUID: uuidA, Verified: true})
	if v.err != nil || v.due.After(time.Now()) {
		t.Errorf("the next check is due at %v: %v", v.due, v.err)
	}
}
