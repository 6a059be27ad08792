package daemon

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func (b *testNode) limitIOPS(name string, iops int64) {
	b.t.Helper()
	r := api.SetImageLimit{IOLimit: api.IOLimit{IOPS: iops}, Exempt: iops == 0}
	_, err := b.client.SetImageLimit(b.t.Context(), name, r)
	must(b.t, err)
}

// expectLimits compares the list of all limits, as "NAME=IOPS ...".
func (b *testNode) expectLimits(want string) {
	b.t.Helper()
	all, err := b.client.ImageLimits(b.t.Context(), "")
	must(b.t, err)
	var got []string
	for _, l := range all {
		got = append(got, fmt.Sprint(l.Name(), "=", l.IOPS))
	}
	if strings.Join(got, " ") != want {
		b.t.Errorf("the limits are %s, want %s", got, want)
	}
}

func TestImageLimits(t *testing.T) {
	b, tree, v := newTree(t)
	ctx := t.Context()
	ok := func(_ any, err error) { t.Helper(); must(t, err) }
	expect := func(path, want string) {
		t.Helper()
		image, err := b.client.Image(ctx, "Volume1/"+path)
		must(t, err)
		l, err := b.client.ImageLimit(ctx, image.Name())
		must(t, err)
		record := v.Record()
		if l.Summary() != want || (image.Limit == nil) != (want == "no limit") ||
			image.Limit != nil && image.Limit.Summary() != want || record.IOLimit(path).IOPS != l.IOPS {
			t.Errorf("%s: %+v and %+v, want %s", path, l, image.Limit, want)
		}
	}
	for _, path := range []string{"a", "d/b", "d/c"} {
		ok(b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/" + path, Size: 1 << 20}))
	}
	expect("a", "no limit")
	own := api.SetImageLimit{IOLimit: api.IOLimit{IOPS: 30, Bandwidth: 1 << 20, BurstNS: int64(10 * time.Second)}}
	for range 2 {
		ok(b.client.SetImageLimit(ctx, "Volume1/d/b", own))
	}
	if n := strings.Count(b.log.String(), "image Volume1/d/b now has 30 IOPS"); n != 1 {
		t.Errorf("%d events of one change", n)
	}
	b.limitIOPS("Volume1", 10)
	b.limitIOPS("Volume1/d/", 20)
	expect("a", "10 IOPS, from Volume1/")
	expect("d/b", "30 IOPS, 1MiB/s, burst 10s")
	expect("d/c", "20 IOPS, from Volume1/d/")
	b.limitIOPS("Volume1/d/c", 0)
	expect("d/c", "no limit, exempt")
	ok(b.client.ClearImageLimit(ctx, "Volume1/d/c"))
	expect("d/c", "20 IOPS, from Volume1/d/")

	ok(b.client.ChangeImage(ctx, "Volume1/d/b", api.ChangeImage{Name: "Volume1/b"}))
	must(t, tree.Rename(ctx, v.ID, "d", "e", false))
	b.expectLimits("Volume1/=10 Volume1/b=30 Volume1/e/=20")
	must(t, b.client.DeleteImage(ctx, "Volume1/b", true))
	must(t, tree.Delete(ctx, v.ID, "e/c"))
	b.expectLimits("Volume1/=10 Volume1/e/=20")
	must(t, tree.Delete(ctx, v.ID, "e"))
	b.expectLimits("Volume1/=10")

	for words, l := range map[string]api.IOLimit{
		"not 9": {IOPS: 9}, "not -1": {IOPS: -1}, "not 10000001": {IOPS: api.MaxLimitIOPS + 1},
		"not 1047552": {Bandwidth: 1023 << 10}, "to 1TiB/s": {Bandwidth: 2 << 40}, "specify IOPS": {},
		"not 1h0m0s": {IOPS: 10, BurstNS: int64(time.Hour)}, "not -1ns": {IOPS: 10, BurstNS: -1},
		"a burst requires": {BurstNS: 1},
	} {
		_, err := b.client.SetImageLimit(ctx, "Volume1/a", api.SetImageLimit{IOLimit: l})
		apitest.WantRefusal(t, err, api.Invalid, words)
	}
	_, err := b.client.SetImageLimit(ctx, "Volume1/a", api.SetImageLimit{IOLimit: own.IOLimit, Exempt: true})
	apitest.WantRefusal(t, err, api.Invalid)
	ok(b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/f/a", Size: 1 << 20}))
	ok(b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/a"}, Name: "s"}))
	for _, path := range []string{"a/", "f", "/", "f//", "../f/", ".transfer/", "\xff/", strings.Repeat("x/", 3000)} {
		_, err := b.client.SetImageLimit(ctx, "Volume1/"+path, own)
		apitest.WantRefusal(t, err, api.Invalid)
	}
	for _, name := range []string{"Volume1/none", "Volume1/a@s", "None"} {
		_, err := b.client.SetImageLimit(ctx, name, own)
		apitest.WantRefusal(t, err, api.NotFound)
		_, err = b.client.ClearImageLimit(ctx, name)
		apitest.WantRefusal(t, err, api.NotFound)
	}
	b.expectLimits("Volume1/=10")
}
