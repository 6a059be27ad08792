package size

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/internal/seeds"
)

const (
	deepQueue = 32
	release07 = "612151b"
)

// createAllocated creates and exports a fully written image of the small size, with few extents.
func (s *site) createAllocated(paths ...string) (images []*image) {
	s.t.Helper()
	for _, path := range paths {
		im := &image{path: path, size: s.bothSizes()[0].size, unfragmented: true}
		s.createAged(im, 0)
		images = append(images, im)
	}
	for _, im := range images {
		s.export(im)
	}
	return images
}

// Copy-before-write snapshots leave an image's blocks where they are.
func TestExtentsUnderSnapshots(t *testing.T) {
	const snapshots = 24
	s := startSite(t, lab.ClusterConfig{Disk: true}, "") // the snapshots take 6 GiB
	random := rand.New(rand.NewPCG(seeds.One(t), 1))
	im := s.createAllocated("allocated")[0]
	extents := func() int {
		detail, err := s.coordinator().API.Image(s.ctx, im.name())
		s.check(err)
		if detail.Extents == 0 {
			t.Fatalf("no extents are counted: %+v", detail)
		}
		return detail.Extents
	}
	before, writes := extents(), 0
	perSnapshot := (int(setting(t, "LUNAR_WRITES", 100_000)) + snapshots - 1) / snapshots
	for i := range snapshots {
		s.snapshot(im, fmt.Sprint("s", i))
		offsets := scatteredOffsets(random, im, perSnapshot)
		s.writeOnce(s.Nodes[i%len(s.Nodes)], im, deepQueue, offsets)
		writes += len(offsets)
	}
	added := extents() - before
	t.Logf("%d writes under %d snapshots have added %d extents to %d", writes, snapshots, added, before)
	if 100*added >= writes {
		t.Errorf("%d writes have added %d extents; the limit is under 1 %%", writes, added)
	}
}

// A first write after a copy-before-write snapshot is compared with a first write of release 0.7, on sites of one node.
func TestFirstWritesBesideRelease(t *testing.T) {
	random := rand.New(rand.NewPCG(seeds.One(t), 1))
	now := startSite(t, lab.ClusterConfig{Nodes: 1}, "")
	released := startSite(t, lab.ClusterConfig{Nodes: 1}, release07)
	images := map[*site]*image{now: now.createAllocated("written")[0], released: released.createAllocated("written")[0]}
	taken := 0
	for _, burst := range []struct {
		depth, writes int
		bar           float64
	}{{1, 300, 0.7}, {deepQueue, 1500, 0.85}} {
		measure := func(s *site) func() time.Duration {
			return func() time.Duration {
				taken++
				im := images[s]
				s.snapshot(im, fmt.Sprint("s", taken))
				return s.writeOnce(s.Nodes[0], im, burst.depth, scatteredOffsets(random, im, burst.writes))
			}
		}
		took, reference := inTurns(ratioRounds, measure(now), measure(released))
		now.judgeSpeed(fmt.Sprintf("first writes at depth %d ÷ release 0.7", burst.depth), took, reference, burst.bar)
	}
}

// Once a snapshot has saved a unit, the unit is overwritten as fast as in an image without snapshots.
func TestOverwritesUnderSnapshot(t *testing.T) {
	const bar, workingSet = 0.95, 1000
	// The machine's speed varies severalfold within seconds. With this many short rounds, the standard error of the
	// ratio is about 1 %, which resolves the bar's 5 %.
	const rounds = 1000
	s := newSite(t)
	images := s.createAllocated("protected", "plain")
	protected, plain := images[0], images[1]
	s.snapshot(protected, "s")
	offsets := scatteredOffsets(rand.New(rand.NewPCG(seeds.One(t), 1)), protected, workingSet)
	for _, im := range images {
		s.writeOnce(s.coordinator(), im, deepQueue, offsets)
	}
	for _, through := range []struct {
		role string
		node *lab.ClusterNode
	}{{"the coordinator", s.coordinator()}, {"another node", s.follower()}} {
		for _, burst := range []struct{ depth, writes int }{{1, 10}, {deepQueue, 250}} {
			toProtected := s.connectMany(through.node, protected, burst.depth)
			toPlain := s.connectMany(through.node, plain, burst.depth)
			took, reference := medianRound(rounds,
				s.nextWrites(toProtected, offsets, burst.writes), s.nextWrites(toPlain, offsets, burst.writes))
			disconnect(toProtected)
			disconnect(toPlain)
			what := fmt.Sprintf("overwrites through %s at depth %d ÷ an image without snapshots", through.role, burst.depth)
			s.judgeSpeed(what, took, reference, bar)
		}
	}
	before := s.ioCounters(s.follower())
	s.writeOnce(s.follower(), protected, 1, offsets)
	if direct := s.ioCounters(s.follower()).DirectWrites - before.DirectWrites; int(direct) != len(offsets) {
		t.Errorf("%d of %d overwrites of saved units were direct", direct, len(offsets))
	}
}
