package mover

import (
	"maps"
	"slices"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/failover"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// noDepartures watches no image.
type noDepartures struct{ coordinator.Departures }

func (noDepartures) EndDeparture(string, protocol.ImageID, bool) {}

// A move that may still swap must keep its seal.
func TestStoppedTasksAreReleasedOnceTheirMovesHaveEnded(t *testing.T) {
	svc := NewService(Deps{Failover: &failover.Manager{}})
	parts := &coordinator.Parts{Departures: noDepartures{}}
	for _, id := range []string{"copying", "finishing", "failed", "forgotten"} {
		svc.stopped[id] = &moveTask{move: records.Move{ID: id}, coordinator: parts}
	}
	var all []records.Move
	for _, state := range []records.MoveState{records.MoveCopying, records.MoveFinishing, records.MoveFailed} {
		all = append(all, records.Move{ID: string(state), State: state})
	}
	svc.releaseStopped(all)
	if left := slices.Sorted(maps.Keys(svc.stopped)); !slices.Equal(left, []string{"copying", "finishing"}) {
		t.Errorf("%q are left", left)
	}
}
