package daemon

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/replica/points"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// cloneFamily makes a template, a longer and a shorter clone, and a clone of a clone. Their own data is below 3 MiB.
func (s *pointsSide) cloneFamily() {
	t, ctx := s.test()
	s.create("z", 12*pointMiB+512)
	s.write("z", 0, 12*pointMiB+512)
	must(t, errors.Join(s.io.Clone(ctx, "z", "long"), s.io.Resize(ctx, "long", 20*pointMiB, false)))
	s.write("long", 15*pointMiB, 2*pointMiB)
	must(t, errors.Join(s.io.Clone(ctx, "z", "short"), s.io.Resize(ctx, "short", 8*pointMiB+100, true)))
	s.write("short", 4096, 4096)
	must(t, s.io.Clone(ctx, "long", "a"))
	s.with("a", func(im *volume.Image) error { return im.Discard(pointMiB, pointMiB) })
}

func TestPointsBringClonesInRounds(t *testing.T) {
	r, ctx := newPointsRig(t, 512), t.Context()
	r.near.cloneFamily()
	p := r.near.take()
	x := r.near.transferTo(r.far, p, nil)
	var sent int64
	for _, x.batches = range []int32{3, 0} { // the first session is cut off
		must(t, x.offer())
		counts, _ := x.send()
		sent += counts.Sent
		if _, err := x.session.Commit(ctx, p); err == nil {
			t.Fatal("a point was committed before its last round")
		}
		must(t, x.session.Close(ctx))
	}
	x.batches = 0
	if sent += x.complete(); sent > 20*pointMiB {
		t.Errorf("%d bytes were sent", sent)
	}
	r.far.wantPoint(p, r.near.contents(""))

	must(t, errors.Join(r.near.io.Delete(ctx, "z"), r.near.io.Clone(ctx, "short", "later")))
	r.near.write("short", 0, 4096)
	base := r.replicate(&p, pointMiB)
	other := r.addSide("Other", "dr", "xfs", 512)
	must(t, r.far.CopyTo(ctx, other.Replica, *base, nil))
	other.wantPoint(*base, r.near.contents(""))
}

func TestPointsBringJoiningClones(t *testing.T) {
	r := newPointsRig(t, 512)
	r.near.create("old", pointMiB)
	base := r.replicate(nil, 0)
	r.near.cloneFamily()
	var sent int64
	for count := 0; count == 0 || base.Joining > 0; count++ {
		r.near.Joining = points.Joining{Base: base.Stored, Budget: pointMiB * 3 / 2}
		p := r.near.take()
		if sent += r.near.transferTo(r.far, p, base).complete(); sent > 16*pointMiB || count > 20 {
			t.Fatalf("%d points have sent %d bytes", count, sent)
		}
		base = &p
	}
	r.far.wantPoint(*base, r.near.contents(""))
}

// usedSpace waits for deletions and preallocations, and fails unless the volume then uses at most limit bytes.
func (b *testNode) usedSpace(volume string, limit int64) (used int64) {
	b.t.Helper()
	eventually.True(b.t, fmt.Sprint("at most ", limit, " bytes on ", volume), func() bool {
		must(b.t, b.daemon.parts.volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
			space, err := att.IO.Space(b.t.Context())
			used = space.Size - space.Free
			return err
		}))
		return used <= limit
	})
	return used
}

// A template with 20 linked clones takes at most 1.3 times its space in a backup, after a restore and at the standby.
func TestRecoveryFromClonesStaysSmall(t *testing.T) {
	near, far := newSites(t)
	near.addSecondVolume()
	ctx, dir := t.Context(), t.TempDir()
	side := func(b *testNode, volume string) (s *pointsSide, empty int64) {
		s = &pointsSide{rig: &pointsRig{testNode: b, random: rand.NewChaCha8([32]byte{})}, volume: volume}
		s.open("")
		return s, b.usedSpace(volume, math.MaxInt64)
	}
	source, _ := side(near, "Volume1")
	restored, restoredEmpty := side(near, "Volume2")
	standby, standbyEmpty := side(far, "Volume1")
	const size, own = 24 * pointMiB, 20 * pointMiB
	source.create("vm/template", size)
	source.write("vm/template", 0, size)
	for i := range int64(20) {
		name := fmt.Sprint("vm/clone", i)
		must(t, source.io.Clone(ctx, "vm/template", name))
		source.write(name, i*pointMiB, own/20)
		source.with(name, func(im *volume.Image) error { return im.Discard((i+2)*pointMiB, 64<<10) })
	}
	const limit = (size + own) * 13 / 10
	want := source.contents("vm/")

	near.createReplica(pausedReplica())
	near.runReplica()
	atStandby := far.usedSpace("Volume1", standbyEmpty+limit) - standbyEmpty
	_, err := far.client.TestReplica(ctx, "vm", api.TestReplica{})
	must(t, err)
	wantContents(t, standby.contents("replica-test/vm/vm/"), want)

	run, err := near.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: dir})
	must(t, err)
	var stored int64
	for _, f := range run.Point.Images {
		stored += f.Stored
	}
	if stored > limit {
		t.Errorf("the backup has %d bytes", stored)
	}
	_, err = near.client.RestoreVolume(ctx, api.RestoreVolume{Volume: "Volume1", From: dir, As: "Volume2", ImagesOnly: true})
	must(t, err)
	afterRestore := near.usedSpace("Volume2", restoredEmpty+limit) - restoredEmpty
	wantContents(t, restored.contents("vm/"), want)
	t.Logf("data %d, backup %d, restore %d, standby %d", size+own, stored, afterRestore, atStandby)
}
