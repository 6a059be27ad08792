package elections

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

const (
	balancePoll  = 250 * time.Millisecond
	balanceMove  = time.Minute // bounds the wait for one volume
	balanceTries = 3           // orders per volume and return: a busy node may lose the election
)

// volumeBalancer decides, from views and the time alone, which volumes a node takes over after its
// return: a new session, the end of a drain, or a path to a LUN that is back. Only the node that
// returned acts, and its tries are bounded, so volumes cannot go back and forth.
type volumeBalancer struct {
	node  string
	delay time.Duration // how long the node must have been back

	last Presence
	due  time.Duration
	// candidates has the volumes that may still be taken, with their UserMoves at the return.
	candidates map[string]uint64
	tries      map[string]int
}

// tried counts an order for the volume.
func (b *volumeBalancer) tried(volume string) {
	if b.tries[volume]++; b.tries[volume] == balanceTries {
		delete(b.candidates, volume)
	}
}

// observe starts the delay when the view shows that the node has returned.
func (b *volumeBalancer) observe(v *View, now time.Duration) {
	self, present := v.Nodes[b.node]
	switch {
	case !present || self.Draining || self.Stopping:
		b.candidates = nil
	case returned(v, &b.last, &self):
		b.due, b.candidates, b.tries = now+b.delay, map[string]uint64{}, map[string]int{}
		for volume, s := range v.Assignments {
			b.candidates[volume] = s.UserMoves
		}
	}
	b.last = self
}

func returned(v *View, before, now *Presence) bool {
	for volume, reached := range before.Paths {
		reaches := now.Paths[volume]
		if _, mirrored := v.Mirrors[volume]; mirrored { // its path comes with every takeover
			reached = before.Copies[volume].Promotable
			reaches = now.Copies[volume].Promotable
		}
		if !reached && reaches {
			return true
		}
	}
	return before.Session != now.Session || before.Draining
}

// next returns the volume to take over now: one from the busiest node, if that has at least two
// more than this node. Volumes that are held or moving are deferred.
func (b *volumeBalancer) next(v *View, now time.Duration) (Assignment, bool) {
	b.observe(v, now)
	if now < b.due {
		return Assignment{}, false
	}
	var movable []Assignment
	wait := false
	load := func(s Assignment) int { return v.Nodes[s.Coordinator.Node].Coordinates }
	for _, volume := range slices.Sorted(maps.Keys(b.candidates)) {
		switch s := v.Assignments[volume]; {
		case !v.Eligible(b.node, volume), s.UserMoves != b.candidates[volume]:
		case !s.atRest():
			wait = true
		case load(s) < b.last.Coordinates+2:
		case len(v.Holds[volume]) > 0:
			wait = true
		default:
			movable = append(movable, s)
		}
	}
	if len(movable) == 0 {
		if !wait {
			b.candidates = nil
		}
		return Assignment{}, false
	}
	return slices.MaxFunc(movable, func(x, y Assignment) int { return cmp.Compare(load(x), load(y)) }), true
}

// CheckNoneRunning reports whether a coordinator serves the volume and has no order to leave.
func (s *Assignment) atRest() bool {
	return s.Coordinator != nil && s.Coordinator.State == StateOpen && s.Order == nil
}

// Balance takes this node's share of the volumes over, one at a time, whenever the node has been
// back for delay. latest returns the last view that Run delivered; moved is called for each volume
// that arrived. It returns when ctx ends.
func (c *Coordinators) Balance(ctx context.Context, delay time.Duration, latest func() *View, moved func(s Assignment, from string)) {
	b := &volumeBalancer{node: c.db.kv.Node, delay: delay}
	for clock.Sleep(ctx, balancePoll) == nil {
		v := latest()
		from, ok := b.next(v, time.Duration(Boottime()))
		if !ok || !c.claim(ctx, v, from) {
			continue
		}
		b.tried(from.Volume)
		limited, cancel := context.WithTimeout(ctx, balanceMove)
		assigned, err := c.AwaitMove(limited, from.Volume, b.node, from.Epoch)
		cancel()
		if err == nil && assigned.Coordinator.Node == b.node {
			moved(assigned, from.Coordinator.Node)
		} else if ctx.Err() == nil {
			c.log.Warn("coordinators: cannot take over a volume for load balancing",
				"volume", from.Volume, "reason", err)
		}
		// If the node has won and then failed, further attempts would only pause I/O.
		if err != nil || assigned.Epoch > from.Epoch+1 {
			b.candidates = nil
		}
	}
}

// claim orders the volume to this node if the view's counts are still valid: no volume has moved
// since, and none is being handed over.
func (c *Coordinators) claim(ctx context.Context, v *View, s Assignment) bool {
	for _, other := range v.Assignments {
		if other.Order != nil && v.Eligible(other.Order.To, other.Volume) || v.Eligible(other.Next, other.Volume) {
			return false
		}
	}
	s.Order = &MoveOrder{To: c.db.kv.Node, Epoch: s.Epoch}
	op, err := store.PutOp(store.SuccessionKeys+s.Volume, &s.Succession)
	if err != nil {
		return false
	}
	unchanged := func(prefix string) clientv3.Cmp {
		return clientv3.Compare(clientv3.ModRevision(prefix), "<", v.Revision+1).WithPrefix()
	}
	guards := []clientv3.Cmp{store.CreatedAt(store.CoordinatorKeys+s.Volume, s.Term), unchanged(store.SuccessionKeys), unchanged(store.HoldKeys)}
	ok, err := c.db.kv.Commit(ctx, guards, op)
	return ok && err == nil
}
