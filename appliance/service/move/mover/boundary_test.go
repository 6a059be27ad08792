package mover

import (
	"slices"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
)

func TestLimitOfEndedMoves(t *testing.T) {
	var all []records.Move
	for i := range int64(records.MaxEndedMoves + 1) {
		for _, state := range []records.MoveState{records.MoveDone, records.MoveFailed, records.MoveQueued} {
			all = append(all, records.Move{State: state, Ended: time.Unix(i, 0)})
		}
	}
	surplus := surplusOf(all)
	if len(surplus) != 2 || slices.ContainsFunc(surplus, func(m records.Move) bool { return m.Ended.Unix() != 0 || !m.State.Ended() }) {
		t.Errorf("forgotten: %+v", surplus)
	}
}
