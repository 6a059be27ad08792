package coordinator_test

import (
	"testing"

	"lunar/datapath/filesystem"
)

func TestOnlyLongWorkCountsAsProgress(t *testing.T) {
	v := agedVolume(t, filesystem.XFS, plainFile)
	must(t, v.Resize(ctx, v.meta(), "aged", agedEnd, false))
	var last uint64
	want := func(what string, progress bool) {
		t.Helper()
		space, err := v.Space(ctx)
		if err != nil || (space.Steps != last) != progress {
			t.Errorf("%s: %d steps after %d, %v", what, space.Steps, last, err)
		}
		last = space.Steps
	}
	diff := func(path, snapshot string) {
		_, err := v.Diff(ctx, path, snapshot, snapshot)
		must(t, err)
	}
	v.takeSnapshot(t, "large", "aged")
	want("a large snapshot", true)
	diff("aged", "large")
	want("a large comparison", true)
	small := v.image(t, "small", mib)
	small.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "small", "small")
	diff("small", "small")
	want("small work", false)

	must(t, v.Detach(ctx, small.call, small.id), v.Handover(ctx))
	v = mountAt(t, v.dev, 2)
	last = 0
	reads := 0
	v.at("reading extent map", func() {
		reads++
		want("a cold read", true)
		want("the same read, later", true)
	})
	if _, err := v.HasExclusive(ctx, "large", ""); err != nil || reads != 1 {
		t.Errorf("%d reads of the extent map, %v", reads, err)
	}
	want("after the read", false)
}
