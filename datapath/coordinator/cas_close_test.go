package coordinator_test

import (
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/internal/eventually"
)

// A range that COMPARE AND WRITE has used cannot be released once its image is closed.
func TestReleaseOfKeptRangesEndsWithTheImage(t *testing.T) {
	dev := format(t, filesystem.XFS, 400*mib, loopdev.Options{})
	v := mountWith(t, dev, coordinator.Options{Epoch: 1, Quiet: 500 * time.Millisecond})
	o := v.image(t, "a", mib)
	releasing := v.Releasing(o.call)
	if _, err := v.CompareAndWrite(ctx, o.call, make([]byte, 512), pattern(512, 1), 0, false); err != nil {
		t.Fatal(err)
	}
	if err := v.Detach(ctx, o.call, o.id); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the end of the goroutine", func() bool { return !releasing() })
}
