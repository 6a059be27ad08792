package iscsi

import "testing"

func TestNewConnectionsAvoidBusyLane(t *testing.T) {
	busy := &laneReactor{conns: []*conn{{}}}
	idle := &laneReactor{}
	s := &Server{reactors: []*laneReactor{busy, idle}}
	busy.load.Store(1)
	idle.load.Store(3)
	busy.conns[0].counters.commands.Add(busyCommands)
	busy.countBusy()
	if s.leastLoaded() != idle {
		t.Error("a lane with a busy connection is preferred to a lane with three idle connections")
	}
	for range 100 {
		s.leastLoaded().load.Add(1)
	}
	if skew := idle.load.Load() - busy.load.Load(); skew > busyWeight+1 {
		t.Errorf("after a burst of logins, the lanes differ by %d connections", skew)
	}
	busy.countBusy()
	if busy.weight() != int(busy.load.Load()) {
		t.Error("a connection still counts as busy after a tick without commands")
	}
}
