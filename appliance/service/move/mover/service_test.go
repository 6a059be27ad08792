package mover

import (
	"maps"
	"slices"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/failover"
	"lunar/datapath/coordinator"
)

// A move that may still swap must keep its seal.
func TestStoppedTasksAreReleasedOnceTheirMovesHaveEnded(t *testing.T) {
	svc := NewService(Deps{Failover: &failover.Manager{}})
	for _, id := range []string{"copying", "finishing", "failed", "forgotten"} {
		svc.stopped[id] = &moveTask{move: records.Move{ID: id}, coordinator: &coordinator.Coordinator{}}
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
