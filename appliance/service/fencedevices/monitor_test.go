package fencedevices

import (
	"testing"
	"time"

	"lunar/appliance/api"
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

func TestLostOwnUUIDIsAProblem(t *testing.T) {
	svc := &Service{Node: "n1", Machines: &machines.Relay{Node: "n1"}} // without a machine agent
	v := svc.check(t.Context(), records.FenceDevice{Node: "n1", UUID: uuidA, NodeUUID: uuidA, Verified: true})
	if v.err == nil || v.due.After(time.Now()) {
		t.Errorf("the next check is due at %v: %v", v.due, v.err)
	}
}

func TestProblemsOfBothLoops(t *testing.T) {
	svc := &Service{}
	svc.ownProblems.Store(&[]api.Problem{{Text: "own"}})
	svc.problems.Store(&[]api.Problem{{Text: "other"}})
	if got := svc.Problems(); len(got) != 2 {
		t.Errorf("problems: %v", got)
	}
}
