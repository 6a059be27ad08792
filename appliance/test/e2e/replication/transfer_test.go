package replication

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// TestImagesFollow changes the set of images in each way, and compares each point and the failover to the last.
func TestImagesFollow(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	thin, thick := near.createDisk("vm/thin.img", 4096*mib), near.createDisk("vm/thick.img", 32*mib, "--thick")
	shrunk, gone := near.createDisk("vm/shrunk.img", 16*mib), near.createDisk("vm/gone.img", 8*mib)
	near.createDisk("other/stays.img", 8*mib)
	near.write(thin, 2*mib, 0, 2000*mib, 4094*mib)
	near.write(thick, mib, 3*mib)
	near.write(shrunk, mib, 0, 15*mib)
	near.write(gone, mib, 0)
	hookLog := near.newFile()
	_, err := near.node().API.SetHook(near.ctx, api.Hook{
		Image: volume + "/" + thin.path, Before: "echo before >>" + hookLog, After: "echo after >>" + hookLog,
	})
	near.check(err)
	near.replicate("vm", far)
	first := near.replica("vm").Points[0]
	near.sentAtMost(first, 10*mib)
	hookHasRun := func(times int) {
		t.Helper()
		if text, _ := os.ReadFile(hookLog); string(text) != strings.Repeat("before\nafter\n", times) {
			t.Errorf("the hook has logged %q, not %d runs", text, times)
		}
	}
	hookHasRun(1)
	far.holds("vm", "", thin, thick, shrunk, gone)
	atFirst := []*disk{near.copyOf(thin), near.copyOf(thick), near.copyOf(shrunk), gone}

	near.ctl("replica set vm --no-hooks")
	near.sentAtMost(far.received("vm", near.run("vm")), 0)
	hookHasRun(1)
	near.ctl("replica set vm --no-hooks=false")

	near.ctl("target delete %s --force", gone.target)
	near.ctl("image delete %s/%s --force", volume, gone.path)
	near.resize(shrunk, 8*mib)
	near.resize(thick, 48*mib)
	near.rename(thin, "vm/below/renamed.img")
	near.change(thin, fmt.Sprintf("discard %d %d", 2000*mib, 2*mib))
	added := near.createDisk("vm/gone.img", 8*mib) // another image at a known path
	near.write(added, mib, 4*mib)
	near.write(thick, mib, 47*mib)
	near.sentAtMost(far.received("vm", near.run("vm")), 2*mib)
	hookHasRun(2)
	far.holds("vm", "", thin, thick, shrunk, added)

	near.resize(shrunk, 16*mib) // its old end must not come back
	near.change(added, fmt.Sprintf("write -P 7 0 %d", 4*mib))
	near.carries(link, 0, mib, func() {
		if p := far.received("vm", near.run("vm")); p.Sent < 4*mib {
			t.Errorf("a pattern of 4 MiB was not sent: %+v", p)
		}
	})
	far.holds("vm", first.Name, atFirst...)

	reserved := near.createDisk("vm/reserved.img", 8*mib, "--thick")
	if r := far.failOver("vm", near); !strings.Contains(fmt.Sprint(r.Warnings), "thick") {
		t.Errorf("no warning says that the thick image has no space reserved: %q", r.Warnings)
	}
	far.serves(thin, thick, shrunk, added, reserved)
	far.hasImages(thin.path, thick.path, shrunk.path, added.path, reserved.path)
	near.hasImages("other/stays.img")
	if im := ask[api.Image](far, "image show %s/%s", volume, thin.path); im.Allocated > 5*mib {
		t.Errorf("4 MiB of data occupy %d bytes", im.Allocated)
	}
}

// unmapped runs do while a disk is not mapped.
func (s *site) unmapped(d *disk, do func()) {
	s.t.Helper()
	s.check(s.node().API.UnmapLUN(s.ctx, d.target, 0, true))
	do()
	s.ctl("target map %s %s/%s --lun 0", d.target, volume, d.path)
}

func (s *site) changeImage(d *disk, r api.ChangeImage) {
	s.t.Helper()
	s.await(func() error { // until all nodes have closed it
		_, err := s.node().API.ChangeImage(s.ctx, volume+"/"+d.path, r)
		return err
	})
}

func (s *site) resize(d *disk, size int64) {
	s.t.Helper()
	s.unmapped(d, func() { s.changeImage(d, api.ChangeImage{Size: size, Force: true}) })
	s.check(os.Truncate(d.file, size))
}

func (s *site) rename(d *disk, to string) {
	s.t.Helper()
	s.unmapped(d, func() {
		s.changeImage(d, api.ChangeImage{Name: volume + "/" + to})
		d.path = to
	})
}

// TestBreaks interrupts one slow first copy by a cut link and by the death of each coordinator. It must go on by
// itself, keep to its rate, show no point meanwhile, and not begin anew. The breaks are in the second half, where
// beginning anew would cost half of the size or more.
func TestBreaks(t *testing.T) {
	skipUnlessLong(t)
	const size, rate = 128 * mib, mib
	three := lab.ClusterConfig{Nodes: 3}
	near, far, link := pairedSites(t, three, three)
	d := near.createDisk("vm/disk.img", size)
	near.write(d, size/4, 0, size/4, size/2, 3*size/4)
	began := time.Now()
	near.ctl("replica create vm %s/vm --site far --to %[1]s --every 24h --rate %d", volume, rate)
	kill := func(s *site) {
		n, err := s.Coordinator(s.ctx)
		s.check(err)
		n.Kill()
		s.restart()
	}
	cut := func() {
		near.check(link.Cut(near.ctx))
		near.awaitReplica("vm", func(r api.Replica) bool { return r.Problem != "" })
		near.check(link.Restore(near.ctx))
	}
	keepsRate := func(arrived int64) { // tight only until the first break
		took := time.Since(began).Round(time.Second)
		if t.Logf("%d bytes within %v", near.carried(link), took); took < time.Duration(arrived/rate)*time.Second*9/10 {
			t.Errorf("the rate does not allow %d bytes to have arrived", arrived)
		}
	}
	for i, fault := range []func(){cut, func() { kill(far) }, func() { kill(near) }} {
		left := size/2 - int64(i)*size/8
		for _, s := range []*site{near, far} {
			s.awaitReplica("vm", func(r api.Replica) bool { return r.Sending != "" && 0 < r.Waiting && r.Waiting < left })
		}
		if r := far.replica("vm"); r.Newest != "" || len(r.Points) > 0 {
			t.Fatalf("a point is there before its data: %+v", r)
		}
		far.refuses("no point", "replica failover vm --unplanned --yes")
		keepsRate(size - left)
		fault()
	}
	far.awaitFirstCopy("vm")
	keepsRate(size)
	if near.carried(link) > size+size/2 {
		t.Errorf("that is too much for %d bytes of data", size)
	}
	far.holds("vm", "", d)
}

// The primary keeps its link between points. If the link's node has stopped, the next point must use another node.
func TestStandbyCoordinatorStops(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{Nodes: 3})
	d := near.createDisk("vm/disk.img", 8*mib)
	near.write(d, mib, 0)
	near.replicate("vm", far)
	near.write(d, mib, mib)
	stopped, err := far.Coordinator(far.ctx)
	far.check(err)
	far.check(stopped.Stop())
	far.check(far.node().AwaitState(far.ctx, api.Direct, patience))
	near.run("vm")
	far.holds("vm", "", d)
}

// TestByItself waits for the interval, and then for a failure and its end to show.
func TestByItself(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d := near.createDisk("vm/disk.img", 8*mib)
	near.ctl("replica create vm %s/vm --site far --to %[1]s --every 1m", volume)
	near.awaitFirstCopy("vm")
	awaitWrite := func() {
		near.write(d, mib, 0)
		written := time.Now()
		far.awaitReplica("vm", func(r api.Replica) bool { return time.Duration(r.BehindNS) < time.Since(written) })
		far.holds("vm", "", d)
	}
	awaitWrite()
	near.check(link.Cut(near.ctx))
	for _, s := range []*site{near, far} {
		s.awaitProblem("vm", api.HealthWarning, api.HealthCritical)
	}
	near.check(link.Restore(near.ctx))
	awaitWrite()
	for _, s := range []*site{near, far} {
		s.await(func() error {
			status, err := s.node().API.Status(s.ctx)
			if i := slices.IndexFunc(status.Problems, isOfReplica); i >= 0 {
				return fmt.Errorf("%+v", status.Problems[i])
			}
			return err
		})
	}
}

// TestThreeSites has two sites send to a third, which sends a group of its own to one of them.
func TestThreeSites(t *testing.T) {
	skipUnlessLong(t)
	near, far, _ := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	third := newSite(t, "third").start(lab.ClusterConfig{Nodes: 1})
	third.pair(far)
	groups := []struct {
		name     string
		from, to *site
		disk     *disk
	}{{name: "one", from: near, to: far}, {name: "two", from: third, to: far}, {name: "back", from: far, to: near}}
	for i := range groups {
		g := &groups[i]
		g.disk = g.from.createDisk(g.name+"/disk.img", 16*mib)
		g.from.write(g.disk, 4*mib, 0)
		g.from.ctl("replica create %s %s/%[1]s --site %[3]s --to %[2]s", g.name, volume, g.to.name)
	}
	third.createDisk("one/disk.img", mib)
	third.refuses("replica one", "replica create same %s/one --site far --to %[1]s", volume)
	for _, g := range groups {
		g.from.write(g.disk, mib, 8*mib)
		g.from.run(g.name)
		g.to.holds(g.name, "", g.disk)
	}
	for _, g := range groups {
		g.to.failOver(g.name, g.from)
		g.to.serves(g.disk)
	}
}

// TestSeed takes the first copy from a backup that is no longer up to date.
func TestSeed(t *testing.T) {
	skipUnlessLong(t)
	near, far, link := pairedSites(t, lab.ClusterConfig{}, lab.ClusterConfig{})
	d := near.createDisk("vm/disk.img", 64*mib)
	near.write(d, 16*mib, 0, 32*mib)
	carriedDisk := near.lab.Path("carried")
	near.check(os.Mkdir(carriedDisk, 0o700))
	_, err := near.node().API.RunBackup(near.ctx, api.RunBackup{Volume: volume, To: carriedDisk})
	near.check(err)
	near.write(d, mib, 4*mib, 20*mib)
	near.change(d, fmt.Sprintf("discard %d %d", 32*mib, 4*mib))
	later := near.createDisk("vm/later.img", 8*mib)
	near.write(later, mib, 0)

	near.ctl("replica create vm %s/vm --site far --to %[1]s/standby --paused", volume)
	far.ctl("replica seed vm --from %s", carriedDisk)
	far.hasImages()
	near.ctl("replica resume vm")
	near.awaitFirstCopy("vm")
	near.sentAtMost(near.replica("vm").Points[0], 3*mib)
	if carried := near.carried(link); carried > 6*mib {
		t.Errorf("%d bytes have taken the link", carried)
	}
	far.holds("vm", "", d, later)
}
