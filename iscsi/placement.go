package iscsi

import "slices"

// A connection stays on its first lane. Most sessions of a large node are idle, so the choice of a lane considers
// the busy connections as well as the number of all connections.
const (
	busyCommands = 25 // per tick, which is 100 a second
	busyWeight   = 7  // a busy connection counts as so many further idle connections
	// maxBusy bounds the busy connections that count. A burst of logins therefore still spreads over all lanes.
	maxBusy = 8
)

// leastLoaded returns the reactor for a new connection.
func (s *Server) leastLoaded() *laneReactor {
	return slices.MinFunc(s.reactors, func(a, b *laneReactor) int { return a.weight() - b.weight() })
}

func (r *laneReactor) weight() int { return int(r.load.Load() + busyWeight*r.busy.Load()) }

// countBusy records how many connections were busy since the last tick, and how many were active at all.
func (r *laneReactor) countBusy() {
	var busy int32
	r.shares.active = 0
	for _, c := range r.conns {
		commands := c.counters.commands.Load()
		if commands-c.commandsAtTick >= busyCommands {
			busy++
		}
		if commands != c.commandsAtTick || c.tasks.count > 0 || c.bufferBytes > 0 {
			r.shares.active++
		}
		c.commandsAtTick = commands
	}
	r.shares.setFloors(len(r.conns))
	r.busy.Store(min(busy, maxBusy))
}
