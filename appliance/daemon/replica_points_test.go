package daemon

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

const (
	pointKiB = 1 << 10
	pointMiB = 1 << 20
)

// The other tests have sectors of 512 bytes.
func TestPointsFollowImages(t *testing.T) {
	r := newPointsRig(t, 4096)
	near, ctx := r.near, t.Context()
	base := r.replicate(nil, 0) // no image at all
	for _, at := range []string{"a", "d/b", "d/\xff\n", "odd"} {
		near.create(at, 2*pointMiB)
		near.write(at, 0, 256*pointKiB)
	}
	near.create("empty", 0)
	must(t, near.io.Resize(ctx, "odd", 5001, true))
	must(t, near.io.Create(ctx, "thick", protocol.CreateOptions{Size: 4 * pointMiB, Thick: true, Eager: true}))
	base = r.replicate(base, 780*pointKiB)
	base = r.replicate(base, 0)

	must(t, near.io.Rename(ctx, "a", "swap"))
	must(t, near.io.Rename(ctx, "d/b", "a"))
	must(t, near.io.Rename(ctx, "swap", "d/b"))
	base = r.replicate(base, 0)

	_, err := near.io.Snapshot(ctx, "mine", []string{"a"})
	must(t, err)
	near.write("a", 64*pointKiB, 64*pointKiB)
	near.with("d/b", func(im *volume.Image) error { return im.Discard(0, 128*pointKiB) })
	base = r.replicate(base, 64*pointKiB)
	must(t, near.io.Revert(ctx, "mine", "a"))
	base = r.replicate(base, 64*pointKiB)

	must(t, near.io.Resize(ctx, "a", 70001, true))
	must(t, near.io.Resize(ctx, "a", 2*pointMiB, false))
	must(t, near.io.Resize(ctx, "odd", 4999, true))
	must(t, near.io.Delete(ctx, "d/b"))
	near.create("d/b", pointMiB)
	must(t, near.io.Delete(ctx, "d/\xff\n"))
	base = r.replicate(base, 80*pointKiB)
	must(t, near.io.Resize(ctx, "odd", pointMiB+1, false))
	r.replicate(base, 8*pointKiB)
}

// Whatever happens to images, bases and transfers, a point arrives as it was taken.
func TestPointsAtRandom(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	random, names := rand.New(rand.NewPCG(seeds.One(t), 1)), []string{"a", "b", "d/c", "d/e"}
	var common []roles.Point
	for range 12 {
		for range 8 {
			changeAtRandom(r.near, random, names)
		}
		var base *roles.Point
		if n := len(common); n > 0 && random.IntN(5) > 0 {
			base = &common[max(0, n-1-random.IntN(2))]
		}
		p, want := r.near.take(), r.near.contents("")
		x := r.near.transferTo(r.far, p, base)
		if random.IntN(2) == 0 {
			x.batches = 1 + random.Int32N(3)
			must(t, x.offer())
			_, _ = x.send()
			must(t, x.session.Close(ctx))
			if x.batches = 0; random.IntN(3) == 0 {
				continue // the next point finds the files half written
			}
		}
		if base != nil && random.IntN(4) == 0 {
			must(t, []*pointsSide{r.near, r.far}[random.IntN(2)].Drop(ctx, base.Stored))
		}
		x.complete()
		r.far.wantPoint(p, want)
		common = append(common, p)
	}
}

func changeAtRandom(s *pointsSide, random *rand.Rand, names []string) {
	t, ctx := s.test()
	at, other := names[random.IntN(len(names))], names[random.IntN(len(names))]
	f, err := s.io.Stat(ctx, at)
	if err != nil {
		s.create(at, 3*pointMiB)
		s.write(at, 0, random.Int64N(512)*4096)
		return
	}
	off := random.Int64N(f.Size/512+1) * 512
	n := random.Int64N((f.Size-off)/512+1) * 512
	switch random.IntN(8) {
	case 0:
		must(t, s.io.Delete(ctx, at))
	case 1:
		if at != other {
			_ = s.io.Delete(ctx, other)
			must(t, s.io.Rename(ctx, at, other))
		}
	case 2, 3:
		must(t, s.io.Resize(ctx, at, random.Int64N(3*pointMiB), true))
	case 4:
		s.with(at, func(im *volume.Image) error { return im.Discard(off, n) })
	default:
		s.write(at, off, n)
	}
}

func TestPointContinuesAndFencesEarlierSession(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.near.create("a", 24*pointMiB)
	r.near.write("a", 0, 24*pointMiB)
	p := r.near.take()
	first := r.near.transferTo(r.far, p, nil)
	idle, next := *first, *first
	must(t, idle.offer())
	first.batches = 18 // more than are under way at once, so some have arrived
	must(t, first.offer())
	_, err := first.send()
	if err == nil {
		t.Fatal("the transfer was not cut")
	}
	apitest.WantRefusal(t, next.offer(), api.Busy, "still receiving")
	_, err = first.session.Commit(ctx, p)
	apitest.WantRefusal(t, err, api.Failed, "was received only up to")
	must(t, first.session.Close(ctx))
	_, err = idle.send()
	apitest.WantRefusal(t, err, api.Failed, "superseded by another transfer")
	r.far.wantList(nil)
	eventually.True(t, "the first batch was among them", func() bool {
		must(t, first.offer())
		continues := bytes.Contains(first.session.Plan, []byte(`"from"`))
		if !continues {
			_, _ = first.send()
		}
		must(t, first.session.Close(ctx))
		return continues
	})

	r.restart()
	r.near.open("")
	r.far.open("dr")
	if sent := next.complete(); sent >= 24*pointMiB {
		t.Errorf("all %d bytes were sent again", sent)
	}
	r.far.wantPoint(p, r.near.contents(""))
}

// Work files that have gone beyond the base must not count as that, nor as a part of the next point.
func TestPointAfterAbandonedOne(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.createImages("a")
	r.near.write("a", 0, pointMiB)
	_, err := r.near.io.Snapshot(ctx, "mine", []string{"a"})
	must(t, err)
	base := r.replicate(nil, pointMiB)
	for _, committed := range []bool{false, true} {
		r.near.write("a", 0, 4096)
		if x := r.near.transferTo(r.far, r.near.take(), base); committed {
			x.complete()
		} else {
			must(t, x.offer())
			_, err = x.send()
			must(t, errors.Join(err, x.session.Close(ctx)))
		}
		must(t, r.near.io.Revert(ctx, "mine", "a"))
		r.replicate(base, 0)
	}
}

func TestPointWithoutCommonBase(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	const size, little = 8 * pointMiB, pointMiB
	r.near.create("a", size)
	r.near.write("a", 0, size)
	r.far.create(r.far.SeedStaging(), size+4096)
	r.far.with(r.far.SeedStaging(), func(im *volume.Image) error {
		_, err := im.WriteAt(r.near.contents("")["a"], 0)
		return err
	})
	must(t, r.far.Seed(ctx, "a"))
	r.near.write("a", 0, 4096)
	base := r.replicate(nil, little)
	for _, side := range []*pointsSide{r.near, r.far} {
		name := side.volume + "@" + side.snapshotOf(*base)
		apitest.WantRefusal(t, r.client.DeleteSnapshot(ctx, name, false), api.Refused, "replica's point")
		must(t, r.client.DeleteSnapshot(ctx, name, true))
		if all, err := side.List(ctx); err != nil || all[base.Stored] != roles.Broken {
			t.Fatalf("%v, %v", all, err)
		}
		r.near.write("a", 4*pointMiB, 4096)
		base = r.replicate(base, little)
	}

	// The two sides have other content under one name.
	r.near.write("a", 0, 4096)
	must(t, r.near.Drop(ctx, base.Stored))
	_, err := r.near.Take(ctx, *base)
	must(t, err)
	base = r.replicate(base, little)

	r.near.write("a", 0, 64*pointKiB)
	if n, err := r.near.Difference(ctx, r.near.take(), base); err != nil || n != 64*pointKiB {
		t.Errorf("%d bytes differ, %v", n, err)
	}
}

func TestPointIsRefused(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.near.create("vms/a", 64*pointMiB)
	r.near.write("vms/a", 0, 16*pointMiB)
	r.near.Sources = []string{"vms"}
	p := r.near.take()
	offer := func(to *pointsSide) error { return r.near.transferTo(to, p, nil).offer() }
	apitest.WantRefusal(t, offer(r.addSide("Ext", "", "ext4", 512)), api.Refused, "ext4")
	quoted := func(at string) []byte { text, _ := json.Marshal([]byte(at)); return text }
	for _, at := range []string{"vms/../../x", "/vms/a", "other/a", ".lunar-replicas/x"} {
		x := r.near.transferTo(r.far, p, nil)
		x.manifest = bytes.Replace(x.manifest, quoted("vms/a"), quoted(at), 1)
		apitest.WantRefusal(t, x.offer(), api.Invalid, "outside the replica's folders")
	}

	fill := func(leave int64) {
		space, err := r.far.io.Space(ctx)
		must(t, err)
		must(t, r.far.io.Create(ctx, "own", protocol.CreateOptions{Size: (space.Free - leave) &^ 4095, Thick: true}))
	}
	x := r.near.transferTo(r.far, p, nil)
	fill(40 * pointMiB)
	apitest.WantRefusal(t, x.offer(), api.Full, "for its own images")
	must(t, r.far.io.Resize(ctx, "own", 0, true))
	must(t, r.far.io.Delete(ctx, "own"))
	must(t, x.offer())
	fill(40 * pointMiB)
	_, err := x.send()
	apitest.WantRefusal(t, err, api.Full, "for its own images")
	_ = x.session.Close(ctx)
	if space, err := r.far.io.Space(ctx); err != nil || space.Free < 24*pointMiB {
		t.Errorf("%+v, %v", space, err)
	}
	must(t, r.far.io.Resize(ctx, "own", 0, true))
	x.complete()
	r.far.wantPoint(p, r.near.contents(""))
}

func TestPointsStayOutOfSight(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.createImages("a", "b")
	_, err := r.client.SetHook(ctx, api.Hook{Image: "Volume1/a", Before: "false", After: "true"})
	must(t, err)
	p := *r.replicate(nil, 0)
	info, err := r.near.Describe(ctx, p.Stored)
	if err != nil || !strings.Contains(fmt.Sprint(info), "without its hook") {
		t.Errorf("%+v, %v", info, err)
	}
	all, err := r.client.Images(ctx, "")
	snapshots, listErr := r.client.Snapshots(ctx, "")
	ofImage, imageErr := r.client.ImageSnapshots(ctx, "Volume1/a")
	if len(all) != 2 || len(snapshots)+len(ofImage) > 0 || err != nil || listErr != nil || imageErr != nil {
		t.Errorf("%+v %+v %+v: %v %v %v", all, snapshots, ofImage, err, listErr, imageErr)
	}
	if space, err := r.client.SnapshotSpace(ctx, "Far"); err != nil || space.Owners[0].Kind != api.OwnerReplica {
		t.Errorf("%+v, %v", space, err)
	}
	name := r.near.snapshotOf(p)
	_, err = r.client.Revert(ctx, "Volume1/a@"+name, true)
	apitest.WantRefusal(t, err, api.Invalid, "replica's point")
	_, err = r.client.CreateSnapshot(ctx, api.CreateSnapshot{Name: name + "x", Images: []string{"Volume1/b"}})
	apitest.WantRefusal(t, err, api.Invalid, "reserved for replicas")
	_, err = r.client.CreateImage(ctx, api.CreateImage{Image: "Far/.lunar-replicas/x", Size: 4096})
	apitest.WantRefusal(t, err, api.Invalid, "a name reserved by Lunar")

	test, err := r.near.StartTest(ctx, p, []string{"IQN.2026-01.io.lunar:host"}, nil)
	clones := []string{"Volume1/replica-test/r/a", "Volume1/replica-test/r/b"}
	if err != nil || !slices.Equal(test.Images, clones) {
		t.Fatalf("%+v, %v", test, err)
	}
	_, err = r.near.StartTest(ctx, p, nil, nil)
	apitest.WantRefusal(t, err, api.Exists, "--end")
	if next := r.near.take(); next.Images != 2 {
		t.Errorf("test clones are replicated: %+v", next)
	}
	r.createImages(points.TestFolder + "/r/notes")
	login(t, r.portal(), "iqn.2026-01.io.lunar:host", test.Target)
	apitest.WantRefusal(t, r.near.EndTest(ctx, false), api.Refused, "is logged in")
	must(t, r.near.EndTest(ctx, true))
	for side, want := range map[*pointsSide]int{r.near: 3, r.far: 0} {
		must(t, side.Remove(ctx))
		files, err := side.io.List(ctx)
		left, listErr := side.io.SnapshotEntries(ctx)
		if len(files) != want || len(left) > 0 || err != nil || listErr != nil {
			t.Errorf("%+v %+v: %v %v", files, left, err, listErr)
		}
	}
}

func TestPointOfSeveralSnapshots(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	for i := range protocol.MaxSnapshotImages + 4 {
		at := fmt.Sprintf("vm%03d/disk%d", i/3, i%3)
		r.near.create(at, 4096)
		r.near.write(at, 0, 4096)
	}
	p := r.near.take()
	r.near.transferTo(r.far, p, nil).complete()
	must(t, r.far.Promote(ctx, p, "00000002"))
	wantContents(t, r.far.contents("dr/"), r.near.contents(""))
}

func TestPointSessionsDoNotFailListings(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.createImages("a")
	x, offered := r.near.transferTo(r.far, r.near.take(), nil), make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < 100 && err == nil; i++ {
			err = x.offer()
		}
		offered <- err
	}()
	var err error
	for len(offered) == 0 && err == nil {
		_, err = r.far.io.List(ctx)
	}
	must(t, errors.Join(<-offered, err))
}
