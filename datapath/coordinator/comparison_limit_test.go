package coordinator_test

import (
	"context"
	"errors"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

func TestComparisonBeyondItsLimitIsRefused(t *testing.T) {
	t.Parallel()
	const changes = 8
	v := newChainVolume(t)
	content := pattern(2*changes*savedUnit, 1)
	a := v.filledImage(t, content)
	v.takeSnapshot(t, "old", "a")
	for i := range int64(changes) {
		a.write(t, pattern(4096, 2), 2*i*savedUnit)
	}
	v.takeSnapshot(t, "new", "a")
	v.LimitRanges(changes - 1)
	if got, err := v.Diff(ctx, "a", "old", "new"); got != nil || !errors.Is(err, coordinator.ErrTooManyRanges) {
		t.Errorf("beyond the limit: %v, %v", got, err)
	}
	v.LimitRanges(changes)
	if got, err := v.Diff(ctx, "a", "old", "new"); len(got) != changes || err != nil {
		t.Errorf("at the limit: %v, %v", got, err)
	}
	v.wantSnapshot(t, "old", content)
}

func TestOnlyErrorsOfTheBaseMakeItUnusable(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(4*savedUnit, 1))
	v.takeSnapshot(t, "old", "a")
	a.write(t, pattern(4096, 2), 0)
	v.takeSnapshot(t, "new", "a")
	ended, cancel := context.WithCancel(ctx)
	cancel()
	v.LimitRanges(0)
	for name, c := range map[string]struct {
		ctx         context.Context
		image, base string
		unusable    bool
	}{
		"the base is gone":  {ctx, "new", "gone", true},
		"too many changes":  {ctx, "new", "old", true},
		"the image is gone": {ctx, "gone", "old", false},
		"there is no base":  {ctx, "new", "", false},
		"it is canceled":    {ended, "new", "old", false},
	} {
		_, err := v.Parts().Comparer.MapSnapshot(c.ctx, protocol.Snapshot{Name: c.image, Path: "a"},
			protocol.Snapshot{Name: c.base, Path: "a"})
		if err == nil || errors.Is(err, coordinator.ErrUnusableBase) != c.unusable {
			t.Errorf("%s: %v", name, err)
		}
	}
}
