package move

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/internal/bars"
)

// slowSize is an image whose move by beginSlowly outlasts what a test does meanwhile, also on a busy machine.
const slowSize = 64 * mib

const holdBar = 200 * time.Millisecond

// The move gives up before the destination's own hosts run out of space, and takes its files back.
func TestDestinationFillsUp(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", slowSize, slowSize, "")
	neighbour := c.createDisk(other+"/neighbour.img", 16*mib, 0, "")
	w, beside := c.startWriters(d, calmWork), c.startWriters(neighbour, workload{span: 4 * mib, pause: calmWork.pause})
	empty := c.free(other)
	m := c.beginSlowly(d.image, other)
	c.fill(other, reserve+mib)
	if m = c.ends(m, api.MoveFailed); !strings.Contains(m.Failure, other+" is full: it has") {
		t.Errorf("the move has not failed at the reserve: %s", m.Failure)
	}
	c.awaitProblem(d.image)
	c.Refuses("available after its reserve", "image move %s %s", d.image, other)
	c.Ctl("image delete %s/filler.img --force", other)
	c.regains(other, empty-4*mib)

	c.move(d, other)
	w.stop()
	beside.stop()
	c.serves(d)
	c.serves(neighbour)
	c.finish(d.image, neighbour.image)
}

// A move's clone keeps the blocks that hosts have overwritten. It gives way to them, also while the move waits.
func TestSourceFillsUp(t *testing.T) {
	skipUnlessLong(t)
	const size, overwritten, left = 24 * mib, 12 * mib, reserve / 2
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", size, size, "")
	before, source := c.free(first), c.Nodes[0].API
	m := c.beginSlowly(d.image, other)
	c.Check(source.OfflineVolume(c.Ctx, other, true))
	c.awaitMove(m, func(m api.ImageMove) bool { return strings.Contains(m.Waiting, other) })
	c.write(d, 0, overwritten)
	if taken := before - c.free(first); taken < overwritten {
		t.Fatalf("the move has no clone: overwrites have taken %d bytes", taken)
	}
	c.fill(first, left)
	c.regains(first, left+overwritten)

	_, err := source.OnlineVolume(c.Ctx, other)
	c.Check(err)
	d.image = c.ends(m, api.MoveDone).To
	c.serves(d)
	c.finish(d.image, first+"/filler.img")
}

func (c *twoVolumes) awaitProblem(about string) {
	c.T.Helper()
	c.Await("a problem of "+about, func() error {
		status, err := c.api.Status(c.Ctx)
		if err != nil {
			return err
		}
		for _, p := range status.Problems {
			if strings.Contains(p.Kind, "move") && strings.Contains(p.About+p.Text, about) {
				c.T.Logf("%s: %s: %s (%s)", p.Health, p.About, p.Text, p.Advice)
				return nil
			}
		}
		return fmt.Errorf("the problems are %+v", status.Problems)
	})
}

// Hosts change all of the image again before the move, at its bandwidth, has copied it once.
func TestWritersOutrunBandwidth(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", 4*mib, 4*mib, "")
	w := c.startWriters(d, workload{span: 4 * mib})
	m := c.ends(c.begin(d.image, other, 2*mib), api.MoveDone)
	w.stop()
	bars.PromiseWithMargin(t, "the longest hold", time.Duration(m.LongestHoldNS), holdBar, 10*time.Second)
	c.serves(d)
	c.finish(m.To)
}

// The destination's disk is so slow that only slower hosts let the move end.
func TestWritersOutrunDiskOnOwnKernels(t *testing.T) {
	skipUnlessLong(t)
	const size, hostsPerNode = 128 * mib, 4
	c := newTwoVolumes(t, lab.ClusterConfig{OwnKernels: true})
	d := c.createDisk(other+"/a.img", size, size, "")
	var hosts []*host
	for _, n := range c.Nodes {
		c.Check(n.SlowPath(10 * time.Millisecond))
		for range hostsPerNode {
			hosts = append(hosts, c.logIn(d, n))
		}
	}
	w := c.startWriters(d, workload{span: size}, hosts...)
	m := c.awaitMove(c.begin(d.image, first, 0), func(m api.ImageMove) bool { return m.Slowed })
	if !m.Slowed {
		t.Errorf("the hosts have not been slowed: %+v", m)
	}
	m = c.ends(m, api.MoveDone)
	w.stop()
	bars.PromiseWithMargin(t, "the longest hold", time.Duration(m.LongestHoldNS), holdBar, 10*time.Second)
	c.serves(d)
	c.finish(m.To)
}

// While an image moves, no other move may take it or its new name.
func TestSecondMove(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", slowSize, slowSize, "")
	c.Ctl("target unmap %s 0 --force", d.target)
	c.Ctl("image create %s/b.img --size 1M", first)
	m := c.beginSlowly(d.image, other)
	c.Refuses("mov", "image move %s %s", d.image, other)
	c.Refuses("mov", "image move %s %s/elsewhere.img --force", d.image, other)
	c.Refuses("mov", "image move %s/b.img %s --force", first, m.To)
	c.Refuses("being moved", "image delete %s --force", d.image)
	c.Refuses("being moved", "image rename %s %s/c.img", d.image, first)
	c.Refuses("being moved", "image resize %s --size 1M --force", d.image)
	c.cancel(m)

	results := make(chan error)
	for _, n := range c.Nodes {
		go func() {
			r := api.MoveImage{Image: d.image, To: other + "/" + n.Name + ".img"}
			plan, err := n.API.MoveImage(c.Ctx, r)
			if err == nil {
				m = *plan.Move
			}
			results <- err
		}()
	}
	if one, another := <-results, <-results; (one == nil) == (another == nil) {
		t.Fatalf("two moves at once: %v, %v", one, another)
	}
	d.image = c.ends(m, api.MoveDone).To
	c.export(d)
	c.serves(d)
	c.finish(d.image, first+"/b.img")
}

// Somebody takes the new name, or that of its folder, while the image is copied. Both files stay as they are.
func TestNewNameIsTaken(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/vms/a.img", 12*mib, 12*mib, "")
	for _, name := range []string{"vms", "vms/a.img"} {
		m := c.awaitMove(c.begin(d.image, other, 2*mib), func(m api.ImageMove) bool { return m.Done > 0 })
		c.Ctl("image create %s/%s --size 1M", other, name)
		if m = c.ends(m, api.MoveFailed); !strings.Contains(m.Failure, "already exists") ||
			c.image(other+"/"+name).Size != mib {
			t.Errorf("beside %s: %+v", name, m)
		}
		c.Ctl("image delete %s/%s --force", other, name)
	}
	c.serves(d)
	c.finish(d.image)
}

// Neither volume can be ejected during a move. One that is taken away nevertheless costs the move, and nothing else.
func TestVolumeIsEjected(t *testing.T) {
	c := newTwoVolumes(t, lab.ClusterConfig{})
	d := c.createDisk(first+"/a.img", slowSize, slowSize, "")
	c.Ctl("target unmap %s 0 --force", d.target) // or that would be in the way
	freeFirst, freeOther := c.free(first), c.free(other)
	m := c.beginSlowly(d.image, other)
	c.Refuses("mov", "volume eject %s", first)
	c.Refuses("mov", "volume eject %s", other)

	source := c.Nodes[0].API
	c.Check(source.OfflineVolume(c.Ctx, other, true))
	if m = c.awaitMove(m, func(m api.ImageMove) bool { return strings.Contains(m.Waiting, other) }); m.State.Ended() {
		t.Fatalf("the move has not waited for its destination: %+v", m)
	}
	c.cancel(m)
	c.Ctl("volume eject %s", other)
	c.addVolume(other, "")
	c.regains(first, freeFirst)
	c.regains(other, freeOther)

	m = c.beginSlowly(d.image, other)
	_, err := c.api.ReplaceVolume(c.Ctx, other, api.ReplaceVolume{Device: c.last().OtherPath.Path, Erase: true, Force: true})
	c.Check(err)
	c.ends(m, api.MoveFailed)
	c.AwaitVolume(other)

	c.move(d, other)
	c.export(d)
	c.serves(d)
	c.finish(d.image)
}
