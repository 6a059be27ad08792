package coordinator_test

import (
	"errors"
	"testing"

	"lunar/datapath/coordinator"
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
