package scale

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/appliance/node/lease"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/datapath/wire/mux"
)

// TestBusyImages writes to 2,000 thin images through three nodes, during a snapshot of all images and the death of
// their coordinator.
func TestBusyImages(t *testing.T) {
	skipUnlessLong(t)
	c := startBusyCluster(t, 2000)
	running, stop := context.WithCancel(c.ctx)
	writers, running := errgroup.WithContext(running)
	finish := func() error {
		stop()
		return writers.Wait()
	}
	t.Cleanup(func() { _ = finish() })
	for _, b := range c.images {
		writers.Go(func() error { return b.run(running) })
	}
	c.awaitWrites(running, "at the start")
	c.checkConnections()
	samples := c.snapshotAll()
	c.awaitWrites(running, "after the snapshot")

	victim, err := c.Coordinator(c.ctx)
	labtest.Check(t, err)
	c.victim.Store(int32(slices.Index(c.Nodes, victim)))
	victim.Kill()
	c.awaitWrites(running, "after the coordinator's death")
	c.checkConnections()
	labtest.Check(t, finish())

	c.victim.Store(-1)
	labtest.Check(t, victim.Restart(c.ctx))
	c.loginAll()
	c.each(func(b *busyImage) error { return b.verifyUpTo(b.acknowledged.Load()) })
	for _, sample := range samples {
		c.verifySnapshot(sample)
	}
	c.report()
}

type busyCluster struct {
	*lab.Cluster
	t      *testing.T
	ctx    context.Context
	images []*busyImage
	victim atomic.Int32
}

func startBusyCluster(t *testing.T, images int) *busyCluster {
	ctx, l := labtest.Open(t, 20*time.Minute, "ss")
	cluster, err := l.Cluster(ctx, lab.ClusterConfig{Size: 8 << 30, Sparse: true, Profile: "default", PoolMiB: 256})
	labtest.Check(t, err)
	labtest.Check(t, cluster.Serve(ctx, 1<<20))
	c := &busyCluster{Cluster: cluster, t: t, ctx: ctx}
	c.victim.Store(-1)
	for i := range images {
		c.images = append(c.images, c.attach(i, api.CreateImage{Image: fmt.Sprintf("%s/%d.img", lab.ClusterVolume, i), Size: 1 << 30}))
	}
	c.loginAll()
	return c
}

func (c *busyCluster) attach(number int, image api.CreateImage) *busyImage {
	client := c.Nodes[0].API
	_, err := client.CreateImage(c.ctx, image)
	labtest.Check(c.t, err)
	attached, err := client.AttachImage(c.ctx, image.Image, api.AttachImage{AttachedHost: api.AttachedHost{Initiator: busyInitiator}})
	labtest.Check(c.t, err)
	b := &busyImage{
		number: number, name: image.Image, target: attached.Target, sessions: make([]*load.Session, len(c.Nodes)), victim: &c.victim,
	}
	c.t.Cleanup(b.logout)
	return b
}

// awaitOnline waits until all nodes serve all LUNs.
func (c *busyCluster) awaitOnline() {
	for _, n := range c.Nodes {
		labtest.Check(c.t, lab.Poll(time.Minute, func() error {
			targets, err := n.API.Targets(c.ctx)
			for i := range targets {
				if luns := targets[i].LUNs; len(luns) != 1 || luns[0].State != api.LUNOnline {
					return fmt.Errorf("node %s does not serve %s", n.Name, targets[i].Name)
				}
			}
			return err
		}))
	}
}

func (c *busyCluster) loginAll() {
	c.awaitOnline()
	c.each(func(b *busyImage) error { return b.login(c.ctx, c.Nodes) })
}

func (c *busyCluster) each(do func(*busyImage) error) {
	c.t.Helper()
	var group errgroup.Group
	group.SetLimit(16)
	for _, b := range c.images {
		group.Go(func() error { return do(b) })
	}
	labtest.Check(c.t, group.Wait())
}

// awaitWrites waits until each image has written all its slots again, which takes all its paths.
func (c *busyCluster) awaitWrites(running context.Context, phase string) {
	c.t.Helper()
	began := time.Now()
	goals := make([]int64, len(c.images))
	for i, b := range c.images {
		goals[i] = b.acknowledged.Load() + busySlots + 1
	}
	for i, b := range c.images {
		for b.acknowledged.Load() < goals[i] {
			labtest.Check(c.t, context.Cause(running))
			time.Sleep(100 * time.Millisecond)
		}
	}
	c.t.Logf("%s, all images were written within %v", phase, time.Since(began).Round(time.Second))
}

func (c *busyCluster) checkConnections() {
	n, err := c.Coordinator(c.ctx)
	labtest.Check(c.t, err)
	list, err := n.Run(c.ctx, "ss", "-Htn", "state", "established", fmt.Sprint("sport = :", lease.NBDPort))
	labtest.Check(c.t, err)
	count := strings.Count(list, fmt.Sprint(":", lease.NBDPort))
	c.t.Logf("the coordinator has %d connections for redirected I/O", count)
	if limit := mux.MaxLinks * (len(c.Nodes) - 1); count == 0 || count > limit {
		c.t.Errorf("want 1 to %d connections", limit)
	}
}

// snapshotSample bounds the last write that an image's snapshot holds.
type snapshotSample struct {
	image    *busyImage
	snapshot string
	from, to int64
}

// snapshotAll takes snapshots in groups of the largest size, and returns a sample of each group.
func (c *busyCluster) snapshotAll() (samples []snapshotSample) {
	began := time.Now()
	for group := range slices.Chunk(c.images, 256) {
		request := api.CreateSnapshot{Name: fmt.Sprint("group", len(samples))}
		for _, b := range group {
			request.Images = append(request.Images, b.name)
		}
		b := group[len(group)/2]
		from := b.acknowledged.Load()
		_, err := c.Nodes[0].API.CreateSnapshot(c.ctx, request)
		labtest.Check(c.t, err)
		samples = append(samples, snapshotSample{b, request.Name, from, b.acknowledged.Load() + 1})
	}
	c.t.Logf("the snapshots took %v", time.Since(began).Round(time.Second))
	return samples
}

func (c *busyCluster) verifySnapshot(s snapshotSample) {
	clone := c.attach(s.image.number, api.CreateImage{Image: s.image.name + ".clone", From: s.image.name + "@" + s.snapshot})
	c.awaitOnline()
	labtest.Check(c.t, clone.login(c.ctx, c.Nodes))
	var last int64
	for slot := range int64(busySlots) {
		data, err := clone.read(0, slot)
		labtest.Check(c.t, err)
		last = max(last, int64(binary.BigEndian.Uint32(data[4:])))
	}
	if last < s.from || last > s.to {
		c.t.Errorf("the snapshot of %s ends with write %d, want %d to %d", s.image.name, last, s.from, s.to)
	}
	labtest.Check(c.t, clone.verifyUpTo(last))
}

func (c *busyCluster) report() {
	var writes int64
	var longest time.Duration
	for _, b := range c.images {
		writes += b.acknowledged.Load()
		longest = max(longest, b.longest)
	}
	c.t.Logf("%d writes; the longest command took %v", writes, longest.Round(time.Millisecond))
	if longest > guestTimeout {
		c.t.Errorf("a guest allows only %v", guestTimeout)
	}
}
