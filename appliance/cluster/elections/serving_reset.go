package elections

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// The pause between two looks of AwaitAbort doubles from the first of these to the second.
const (
	minResetPoll = 2 * time.Millisecond
	maxResetPoll = 100 * time.Millisecond
)

// Abort describes a stored record that aborts commands.
type Abort struct {
	NAA      string
	Revision int64
	Reset    bool          // a reset or CLEAR TASK SET; else PREEMPT AND ABORT
	Nodes    []string      // the other members
	Grace    time.Duration // how long a change may still begin after its node has stopped
}

// AwaitAbort waits until no node can execute a command that the record aborts.
//
// A node that serves the unit, this node included, has to acknowledge the revision. A missing
// acknowledgement is not enough for the others: it vanishes with the node's session, and Suspect
// ends a session while its node may still write. So their last session must have run out by their
// own deadline.
func (c *Coordinators) AwaitAbort(ctx context.Context, a Abort) error {
	for pause := minResetPoll; ; pause = min(2*pause, maxResetPoll) {
		err := c.checkAbort(ctx, a)
		if err == nil {
			return nil
		}
		if clock.Sleep(ctx, pause) != nil {
			return fmt.Errorf("cluster: abort the commands of %s: %w: %w", a.NAA, err, ctx.Err())
		}
	}
}

// checkAbort returns the reason why AwaitAbort has to go on waiting, or nil.
func (c *Coordinators) checkAbort(ctx context.Context, a Abort) error {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	acks, err := c.db.Acknowledged(ctx, a.NAA, a.Reset)
	if err != nil {
		return err
	}
	for node, revision := range acks {
		if revision < a.Revision {
			return fmt.Errorf("node %s has not acknowledged it", node)
		}
	}
	for _, node := range a.Nodes {
		if _, serving := acks[node]; serving {
			continue
		}
		left, err := c.remainingOfEnded(ctx, node)
		if err != nil {
			return err
		}
		if left > -a.Grace {
			return fmt.Errorf("node %s has lost its session, but may still write", node)
		}
	}
	return nil
}

// remainingOfEnded returns how long the latest of the node's incarnations that has ended may still act.
func (c *Coordinators) remainingOfEnded(ctx context.Context, node string) (time.Duration, error) {
	// The counter is read first, so that a missing session proves the end of that incarnation.
	ended, err := c.db.LastIncarnation(ctx, node)
	if err != nil {
		return 0, err
	}
	s, err := c.db.readSession(ctx, node)
	present := err == nil
	if present {
		ended = s.Value.Incarnation - 1
	} else if !errors.Is(err, store.ErrNotFound) {
		return 0, err
	}
	if ended == 0 {
		return HasLeft, nil
	}
	last, err := c.db.lastRenewal(ctx, node)
	switch {
	case err != nil:
		return 0, err
	case last.Revision == 0:
		return c.seen.remainingWithoutRecord(node, ended, Boottime()), nil
	case !present:
		ended = min(ended, last.Value.Incarnation) // a restored database has raised the counter
	}
	return c.remainingTime(ctx, node, ended)
}

// noteEndedWithoutRecord starts the count for each node that has no renewal record, so that it does not
// begin only with the first reset.
func (c *Coordinators) noteEndedWithoutRecord(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, store.LongestTry)
	defer cancel()
	counters, _, err := store.List[Counter](ctx, c.db.kv, store.IncarnationKeys)
	for i := 0; i < len(counters) && err == nil; i++ {
		if node := strings.TrimPrefix(counters[i].Key, store.IncarnationKeys); c.seen.last(node).revision == 0 {
			_, err = c.remainingOfEnded(ctx, node)
		}
	}
	if err != nil {
		c.log.Debug("coordinators: the nodes without a renewal record", "reason", err)
	}
}
