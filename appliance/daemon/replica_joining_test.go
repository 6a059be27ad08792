package daemon

import (
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/volume"
)

// A new image is written and discarded on both sides of its prefix while it joins.
func TestPointsBringANewImageInParts(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.near.create("old", pointMiB)
	base := r.replicate(nil, 0)
	r.near.create("new", 20*pointMiB+512)
	r.near.write("new", 0, 6*pointMiB)
	r.near.write("new", 12*pointMiB, 8*pointMiB+512)
	random := rand.New(r.random)
	for count := 1; ; count++ {
		r.near.Joining = points.Joining{Base: base.Stored, Budget: 4 * pointMiB}
		p, want := r.near.take(), r.near.contents("")
		if count == 3 { // the sites have lost their common point
			base = nil
		}
		if sent := r.near.transferTo(r.far, p, base).complete(); sent > 5*pointMiB || count > 8 {
			t.Fatalf("point %d has sent %d bytes", count, sent)
		}
		if p.Joining > 0 {
			delete(want, "new")
		}
		r.far.wantPoint(p, want)
		sums, err := r.near.Checksums(ctx, p, "", 0)
		must(t, err)
		far, err := r.far.Recompute(ctx, p, sums)
		if err != nil || !slices.EqualFunc(sums, far, func(a, b roles.Extent) bool { return a.Sum == b.Sum }) {
			t.Fatalf("the checksums are %v and %v, %v", sums, far, err)
		}
		if p.Joining == 0 {
			return
		}
		base = &p
		r.near.write("old", 0, 4096)
		for range 4 {
			r.near.write("new", random.Int64N(5000)*4096, 4096)
			r.near.with("new", func(im *volume.Image) error { return im.Discard(random.Int64N(300)<<16, 1<<16) })
		}
	}
}

func TestPointsSkipBlocksThatWereRewrittenUnchanged(t *testing.T) {
	r := newPointsRig(t, 512)
	r.near.create("a", 4*pointMiB)
	r.near.write("a", 0, 4*pointMiB)
	base, data := r.replicate(nil, 4*pointMiB), r.near.contents("")["a"]
	data[pointMiB]++
	r.near.with("a", func(im *volume.Image) error { _, err := im.WriteAt(data, 0); return err })
	r.replicate(base, 64<<10)
}

func TestPointsCrossSectorSizes(t *testing.T) {
	r := newPointsRig(t, 512)
	large := r.addSide("Large", "dr", "xfs", 4096)
	r.near.create("a", pointMiB+512)
	var base *roles.Point
	for _, off := range []int64{pointMiB - 512, 512} {
		r.near.write("a", off, 1024)
		p := r.near.take()
		r.near.transferTo(large, p, base).complete()
		large.wantPoint(p, map[string][]byte{"a": append(r.near.contents("")["a"], make([]byte, 4096-512)...)})
		base = &p
	}
}
