package elections

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// The pause between two looks of AwaitReset doubles from the first of these to the second.
const (
	minResetPoll = 2 * time.Millisecond
	maxResetPoll = 100 * time.Millisecond
)

// AwaitReset waits until no node can execute a command that it had before the given revision of a
// unit's record was stored. nodes names the other members; grace is how long a change may still
// begin after its node has stopped.
//
// A node that serves the unit, this node included, has to acknowledge the revision. A missing
// acknowledgement is not enough for the others: it vanishes with the node's session, and Suspect
// ends a session while its node may still write. So their last session must have run out by their
// own deadline.
func (c *Coordinators) AwaitReset(
	ctx context.Context, naa string, revision int64, nodes []string, grace time.Duration,
) error {
	for pause := minResetPoll; ; pause = min(2*pause, maxResetPoll) {
		err := c.checkReset(ctx, naa, revision, nodes, grace)
		if err == nil {
			return nil
		}
		if clock.Sleep(ctx, pause) != nil {
			return fmt.Errorf("cluster: reset of %s: %w: %w", naa, err, ctx.Err())
		}
	}
}

// checkReset returns the reason why AwaitReset has to go on waiting, or nil.
func (c *Coordinators) checkReset(
	ctx context.Context, naa string, revision int64, nodes []string, grace time.Duration,
) error {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	prefix := store.ServingKeys + naa + "/"
	acks, _, err := store.List[int64](ctx, c.db.kv, prefix)
	if err != nil {
		return err
	}
	var serving []string
	for _, ack := range acks {
		node := strings.TrimPrefix(ack.Key, prefix)
		if ack.Value < revision {
			return fmt.Errorf("node %s has not acknowledged it", node)
		}
		serving = append(serving, node)
	}
	for _, node := range nodes {
		if slices.Contains(serving, node) {
			continue
		}
		left, err := c.remainingOfEnded(ctx, node)
		if err != nil {
			return err
		}
		if left > -grace {
			return fmt.Errorf("node %s has lost its session, but may still write", node)
		}
	}
	return nil
}

// remainingOfEnded is remainingTime for the latest of the node's incarnations that has ended.
func (c *Coordinators) remainingOfEnded(ctx context.Context, node string) (time.Duration, error) {
	s, err := c.db.readSession(ctx, node)
	switch {
	case err == nil && s.Value.Incarnation <= 1:
		return HasLeft, nil
	case err == nil:
		return c.remainingTime(ctx, node, s.Value.Incarnation-1)
	case !errors.Is(err, store.ErrNotFound):
		return 0, err
	}
	last, err := c.db.lastRenewal(ctx, node)
	if err != nil {
		return 0, err
	}
	return c.remainingTime(ctx, node, last.Value.Incarnation)
}
