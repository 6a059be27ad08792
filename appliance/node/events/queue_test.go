package events

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
)

// Each accepted item is stored once and in order, whether a failed write took effect or not.
func TestQueueSimulation(t *testing.T) {
	for seed := range uint64(50) {
		random, ids := rand.New(rand.NewPCG(seed, 0)), map[string]bool{}
		var accepted, stored []int
		q := newWriteQueue(queueLimits{waiting: 8, batch: 3}, func(_ context.Context, id string, batch []int) error {
			outcome := random.IntN(3)
			if outcome > 0 && !ids[id] {
				ids[id], stored = true, append(stored, batch...)
			}
			if outcome < 2 {
				return errors.New("no answer")
			}
			return nil
		})
		for i := range 200 {
			if q.add(i) {
				accepted = append(accepted, i)
			}
			if random.IntN(2) == 0 {
				q.flush(t.Context())
			}
		}
		for range 1000 {
			q.flush(t.Context())
		}
		if !slices.Equal(accepted, stored) || len(accepted) == 200 || int(q.dropped.Load()) != 200-len(accepted) {
			t.Fatalf("seed %d: accepted %v, stored %v", seed, accepted, stored)
		}
	}
}
