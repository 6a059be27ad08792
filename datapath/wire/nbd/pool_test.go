package nbd

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/memory"
)

func TestPoolShrinksWithTheBudget(t *testing.T) {
	const size = 1 << 20
	for budget, want := range map[int64]int{0: memory.OwnBuffers / size, 1 << 30: MaxPayload / size} {
		synctest.Test(t, func(t *testing.T) {
			p := newPool(MaxPayload, memory.NewBudget(budget))
			for range 2 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				var held []*poolBuffer
				for b, err := p.get(ctx, size); err == nil; b, err = p.get(ctx, size) {
					held = append(held, b)
				}
				cancel()
				if len(held) != want {
					t.Errorf("%d buffers with a budget of %d bytes, want %d", len(held), budget, want)
				}
				for _, b := range held {
					p.put(b)
				}
			}
			if !p.budget.TryAcquire(MaxPayload) {
				t.Error("a refused request has kept its bytes")
			}
		})
	}
}
