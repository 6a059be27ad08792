package elections

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// DrainRecord marks a node that should coordinate nothing until Resume. It survives restarts.
type DrainRecord struct {
	Since time.Time `json:"since"` // the latest order
	By    string    `json:"by"`
}

// Move orders the coordinator to hand a volume over to a node, or to the best one if to is empty.
// It returns the epoch to pass to Await: the current one, or the one before if the volume is on
// that node already. It returns ErrNotEligible if the node is absent, draining or without a path to
// the LUN.
func (c *Coordinators) Move(ctx context.Context, volume, to string) (after uint64, err error) {
	view, err := c.View(ctx)
	if err == nil {
		err = view.checkMove(volume, to)
	}
	if err == nil {
		err = c.db.kv.Retry(ctx, func(ctx context.Context) error {
			after, err = c.db.orderMove(ctx, volume, to)
			return err
		})
	}
	if err != nil {
		return 0, fmt.Errorf("cluster: move volume %s: %w", volume, err)
	}
	return after, nil
}

func (v *View) checkMove(volume, to string) error {
	if _, known := v.Assignments[volume]; !known {
		return fmt.Errorf("%w: no node reaches such a volume", store.ErrNotFound)
	}
	if to == "" {
		return v.checkOtherCandidate(volume)
	}
	node, there := v.Nodes[to]
	switch {
	case !there:
		return fmt.Errorf("node %s %w: it is not in the cluster now", to, ErrNotEligible)
	case node.Draining:
		return fmt.Errorf("node %s %w: it is draining; resume it first", to, ErrNotEligible)
	case !v.Eligible(to, volume):
		return fmt.Errorf("node %s %w: %s", to, ErrNotEligible, v.whyNotEligible(to, volume))
	}
	return nil
}

func (v *View) checkOtherCandidate(volume string) error {
	for _, node := range v.Rank(volume) {
		if holder := v.Assignments[volume].Coordinator; (holder == nil || holder.Node != node) && !v.Nodes[node].Draining {
			return nil
		}
	}
	if _, mirrored := v.Mirrors[volume]; mirrored {
		return fmt.Errorf("%w: no other node has a current copy of the mirror", ErrNotEligible)
	}
	return fmt.Errorf("%w: no other node that reaches the LUN", ErrNotEligible)
}

func (db *Client) orderMove(ctx context.Context, volume, to string) (uint64, error) {
	s, err := db.readAssignment(ctx, volume)
	if err != nil {
		return 0, err
	}
	after := s.Assignment
	after.UserMoves++
	switch {
	case s.Coordinator == nil:
		after.Next = to
	case s.Coordinator.Node == to:
		after.Order = nil
	default:
		after.Order = &MoveOrder{To: to, Epoch: s.Epoch}
	}
	if err := db.writeSuccession(ctx, &s, &after); err != nil {
		return 0, err
	}
	if s.Coordinator != nil && s.Coordinator.Node == to {
		return s.Epoch - 1, nil
	}
	return s.Epoch, nil
}

// writeSuccession writes the succession and leaves the coordinator's key unchanged.
func (db *Client) writeSuccession(ctx context.Context, before *storedAssignment, after *Assignment) error {
	op, err := store.PutOp(store.SuccessionKeys+after.Volume, &after.Succession)
	if err != nil {
		return err
	}
	ok, err := db.kv.Commit(ctx, before.unchanged(), op)
	if err == nil && !ok {
		return store.ErrRetry
	}
	return err
}

// Await waits until a term later than the given epoch is open, and returns the assignment.
func (c *Coordinators) Await(ctx context.Context, volume string, after uint64) (Assignment, error) {
	return c.await(ctx, volume, after, func(*View) error { return nil })
}

// AwaitMove is Await for use after Move. If the node can no longer take the volume, it returns
// ErrNotEligible and withdraws the order, so that the volume does not move unexpectedly later.
func (c *Coordinators) AwaitMove(ctx context.Context, volume, to string, after uint64) (Assignment, error) {
	assigned, err := c.await(ctx, volume, after, func(v *View) error {
		if v.Assignments[volume].Epoch > after {
			return nil
		}
		return v.checkMove(volume, to)
	})
	if !errors.Is(err, ErrNotEligible) {
		return assigned, err
	}
	return assigned, errors.Join(err, c.db.kv.Retry(ctx, func(ctx context.Context) error {
		s, err := c.db.readAssignment(ctx, volume)
		if err != nil || s.Order == nil || *s.Order != (MoveOrder{To: to, Epoch: after}) {
			return err
		}
		withdrawn := s.Assignment
		withdrawn.Order = nil
		return c.db.writeSuccession(ctx, &s, &withdrawn)
	}))
}

// await implements Await. It passes each view without such a term to check, whose error ends the
// wait.
func (c *Coordinators) await(ctx context.Context, volume string, after uint64, check func(*View) error) (Assignment, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var assigned Assignment
	found := errors.New("found")
	err := c.watch(ctx, func(v *View) error {
		assigned = v.Assignments[volume]
		if assigned.Coordinator != nil && assigned.Epoch > after && assigned.Coordinator.State == StateOpen {
			return found
		}
		return check(v)
	})
	if errors.Is(err, found) {
		return assigned, nil
	}
	return assigned, fmt.Errorf("cluster: await a coordinator of volume %s: %w", volume, err)
}

// Drain moves a node's volumes to other nodes and keeps it from coordinating until Resume. It first passes the
// present view to check, and returns check's error. If another node is drained in between, check is called again,
// so two nodes cannot each be drained on the assumption that the other node stays.
func (c *Coordinators) Drain(ctx context.Context, node string, check func(*View) error) error {
	return store.RetryOnConflict(func() (committed bool, _ error) {
		view, err := c.View(ctx)
		if err == nil {
			err = check(view)
		}
		if err != nil {
			return false, err
		}
		op, err := store.PutOp(store.DrainKeys+node, &DrainRecord{Since: time.Now().UTC(), By: c.db.kv.Node})
		if err == nil {
			noNewDrain := clientv3.Compare(clientv3.ModRevision(store.DrainKeys).WithPrefix(), "<", view.Revision+1)
			err = c.db.kv.Retry(ctx, func(ctx context.Context) (err error) {
				committed, err = c.db.kv.Commit(ctx, []clientv3.Cmp{noNewDrain}, op)
				return err
			})
		}
		if err != nil {
			return false, fmt.Errorf("cluster: drain node %s: %w", node, err)
		}
		return committed, nil
	})
}

// Resume lets a node coordinate again. Its Balance takes volumes back.
func (c *Coordinators) Resume(ctx context.Context, node string) error {
	err := c.db.kv.Retry(ctx, func(ctx context.Context) error {
		_, err := c.db.kv.Commit(ctx, nil, clientv3.OpDelete(store.DrainKeys+node))
		return err
	})
	if err != nil {
		return fmt.Errorf("cluster: resume node %s: %w", node, err)
	}
	return nil
}
