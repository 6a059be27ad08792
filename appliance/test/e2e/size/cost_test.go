package size

import (
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

const (
	costBar      = 2   // the large image's time ÷ the small image's time
	changeWrites = 100 // scattered blocks, which make the same change of either image
)

// costMeter times the work after a change, for two fragmented images with copy-before-write snapshots.
type costMeter struct {
	*site
	images []*image
	random *rand.Rand
}

// newCostMeter creates and exports both images. A test that needs a full copy of them has them preallocated.
func newCostMeter(s *site, preallocated bool) *costMeter {
	m := &costMeter{site: s, images: s.bothSizes(), random: rand.New(rand.NewPCG(seeds.One(s.t), 1))}
	for _, im := range m.images {
		im.preallocated = preallocated
		s.createAged(im, 0)
	}
	for _, im := range m.images {
		s.export(im)
		s.check(s.connect(s.Nodes[0], im).awaitExtentMap())
	}
	return m
}

// change makes the change through a site at which the image is mapped.
func (m *costMeter) change(s *site, im *image) {
	s.writeOnce(s.Nodes[0], im, 8, scatteredOffsets(m.random, im, changeWrites))
}

// judge measures both images in turns.
func (m *costMeter) judge(what string, measure func(*image) time.Duration) {
	m.t.Helper()
	small, large := inTurns(ratioRounds,
		func() time.Duration { return measure(m.images[0]) }, func() time.Duration { return measure(m.images[1]) })
	m.t.Logf("%s: %v at %s, %v at %s with %d extents: %.2f times", what,
		small.Round(time.Millisecond), api.FormatSize(m.images[0].size),
		large.Round(time.Millisecond), api.FormatSize(m.images[1].size), m.images[1].extents,
		large.Seconds()/small.Seconds())
	bars.AtMost(m.t, what+" of the large image", large, costBar*small)
}

// judgeBytes fails if the work after a change has handled more than the changed units, whatever the image's size.
func (m *costMeter) judgeBytes(what string, im *image, bytes int64) {
	m.t.Helper()
	if bytes < changeWrites*load.Block || bytes > changeWrites*unit {
		m.t.Fatalf("after %d writes to %s, %s %d bytes", changeWrites, im.path, what, bytes)
	}
}

func (s *site) freeSpace() int64 {
	s.t.Helper()
	space, err := s.Nodes[0].API.VolumeSpace(s.ctx, lab.ClusterVolume)
	s.check(err)
	return space.Free
}

// The expiry of a snapshot counts until most of its space is back.
func TestCostOfSnapshotDiffAndExpiry(t *testing.T) {
	m := newCostMeter(newSite(t), false)
	client, last, taken := m.Nodes[0].API, map[*image]string{}, 0
	snapshot := func(im *image) {
		taken++
		last[im] = m.snapshot(im, fmt.Sprint("s", taken))
	}
	for _, im := range m.images {
		snapshot(im)
	}
	m.judge("snapshot, diff and expiry", func(im *image) time.Duration {
		m.change(m.site, im)
		older, free := last[im], m.freeSpace()
		return timed(func() {
			snapshot(im)
			diff, err := client.Diff(m.ctx, older, last[im])
			m.check(err)
			m.judgeBytes("the diff has", im, diff.Bytes)
			m.check(client.DeleteSnapshot(m.ctx, older, true))
			eventually.True(t, "the snapshot's space", func() bool { return m.freeSpace() >= free+diff.Bytes*3/4 })
		})
	})
}

func TestCostOfIncrementalBackup(t *testing.T) {
	m := newCostMeter(newSite(t), true)
	backUp := func(im *image) api.BackupRun {
		folder := m.lab.Path("backups-" + im.path)
		m.check(os.MkdirAll(folder, 0o700))
		order := api.RunBackup{Volume: lab.ClusterVolume, Images: []string{im.name()}, To: folder}
		run, err := m.Nodes[0].API.RunBackup(m.ctx, order)
		m.check(err)
		return run
	}
	for _, im := range m.images {
		backUp(im)
	}
	m.judge("an incremental backup", func(im *image) time.Duration {
		m.change(m.site, im)
		return timed(func() {
			run := backUp(im)
			if len(run.Point.Images) != 1 || run.Point.Images[0].Full {
				t.Fatalf("the point is no increment: %+v", run)
			}
			m.judgeBytes("the backup has read", im, run.Read)
		})
	})
}

// newReplicas starts two sites of one node, and gives each image a replica with its name and a first point.
func newReplicas(t *testing.T) (near *costMeter, far *site) {
	near = newCostMeter(startSite(t, lab.ClusterConfig{Nodes: 1}, "", "wirefilter"), true)
	far = startSite(t, lab.ClusterConfig{Nodes: 1}, "")
	ctx := near.ctx
	_, err := near.lab.Link(ctx, near.Network, far.Network, lab.LinkConfig{})
	near.check(err)
	near.check(lab.Pair(ctx, near.Cluster, "near", far.Cluster, "far", api.SiteRules{Allow: []string{lab.ClusterVolume}}))
	for _, im := range near.images {
		_, err := near.Nodes[0].API.CreateReplica(ctx, api.CreateReplica{
			Name: im.path, Sources: []string{im.name()}, Site: "far", To: lab.ClusterVolume, EveryNS: int64(24 * time.Hour),
		})
		near.check(err)
		near.sendPoint(im)
	}
	return near, far
}

func (s *site) sendPoint(im *image) api.ReplicaPoint {
	s.t.Helper()
	point, err := s.Nodes[0].API.RunReplica(s.ctx, im.path)
	s.check(err)
	return point
}

func TestCostOfReplicationPoint(t *testing.T) {
	near, _ := newReplicas(t)
	near.judge("a replication point", func(im *image) time.Duration {
		near.change(near.site, im)
		return timed(func() { near.judgeBytes("the point differs in", im, near.sendPoint(im).Changed) })
	})
}

// Each round fails over and back, so the fragmented file is promoted too.
func TestCostOfUnplannedFailover(t *testing.T) {
	near, far := newReplicas(t)
	failOver := func(im *image, from, to *site) time.Duration {
		near.change(from, im)
		from.sendPoint(im)
		took := timed(func() {
			order := api.FailoverReplica{Unplanned: true, KeepIdentity: true}
			_, err := to.Nodes[0].API.FailoverReplica(to.ctx, im.path, order)
			to.check(err)
			to.check(lab.Poll(waitLimit, func() error { return to.Nodes[0].AwaitLUN(to.ctx, im.target()) }))
		})
		_, err := from.Nodes[0].API.ReleaseReplica(from.ctx, im.path, api.ReleaseReplica{Force: true})
		from.check(err)
		to.sendPoint(im)
		return took
	}
	near.judge("an unplanned failover and the way back", func(im *image) time.Duration {
		return failOver(im, near.site, far) + failOver(im, far, near.site)
	})
}
