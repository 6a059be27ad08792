package coordinator_test

import (
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
)

// A snapshot withholds or joins the extents of an open image's layout, but the file keeps them.
func TestExtentsAreCountedInTheFile(t *testing.T) {
	t.Parallel()
	const extents = 20
	o := coordinator.Options{Epoch: 1}.FinishingOnDemand()
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	im := v.image(t, "a", 2*extents*mib)
	for i := range int64(extents) {
		im.write(t, pattern(mib, 1), 2*i*mib)
	}
	check := func(when string, inList int) {
		t.Helper()
		st, statErr := v.Stat(ctx, "a")
		all, listErr := v.List(ctx)
		must(t, statErr, listErr)
		if st.Extents != extents || all[0].Extents != inList {
			t.Errorf("%s: %d extents, and %d in the list", when, st.Extents, all[0].Extents)
		}
	}
	check("open", extents)
	v.takeSnapshot(t, "s", "a")
	check("after a snapshot", extents)
	must(t, v.Detach(ctx, im.call, im.id))
	check("closed", 0)
}
