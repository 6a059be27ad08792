package coordinator_test

import (
	"errors"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/internal/eventually"
)

// A handover ends a scrub, which then has no result. The suite `repair` provides a kernel for this test.
func TestScrubEndsWithTerm(t *testing.T) {
	v := scratch(t, filesystem.XFS)
	handedOver := make(chan error, 1)
	_, err := v.Scrub(ctx, func(step string) {
		if step != "files" {
			return
		}
		go func() { handedOver <- v.Handover(ctx) }()
		eventually.True(t, "the term ends", func() bool {
			_, err := v.EstimateCheck(ctx)
			return errors.Is(err, coordinator.ErrStaleEpoch)
		})
	})
	if errors.Is(err, filesystem.ErrUnsupported) {
		t.Skip("this kernel lacks CONFIG_XFS_ONLINE_SCRUB")
	}
	if !errors.Is(err, coordinator.ErrStaleEpoch) {
		t.Errorf("the scrub: %v", err)
	}
	if err := <-handedOver; err != nil {
		t.Errorf("the handover: %v", err)
	}
}
