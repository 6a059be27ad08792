package snapshot

import (
	"encoding/json"
	"fmt"
	"testing"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// replicateTo pairs the sites, and waits for the first copy of the replica "vm".
func (c *chainedImage) replicateTo(far *chainedImage) {
	c.t.Helper()
	_, err := c.lab.Link(c.ctx, c.Network, far.Network, lab.LongLine)
	c.must(err)
	rules := api.SiteRules{Allow: []string{lab.ClusterVolume}}
	c.must(lab.Pair(c.ctx, c.Cluster, "near", far.Cluster, "far", rules))
	c.ctl("replica create vm %s --site far --to %s/standby --every 24h", lab.ClusterVolume, lab.ClusterVolume)
	eventually.NoError(c.t, "the first copy", func() error {
		r, err := c.node.API.Replica(c.ctx, "vm")
		if err == nil && r.Newest == "" {
			err = fmt.Errorf("the replica is %+v", r)
		}
		return err
	})
}

// sendPoint changes the image, expects that only the change is sent, and compares the standby with the image.
func (c *chainedImage) sendPoint(far *chainedImage) {
	c.t.Helper()
	c.change()
	point, err := c.node.API.RunReplica(c.ctx, "vm")
	if err != nil || point.Sent > mib {
		c.t.Fatalf("point %+v, %v", point, err)
	}
	var test api.ReplicaTest
	far.must(json.Unmarshal([]byte(far.ctl("replica test vm --json")), &test))
	far.must(c.twin.CompareExport(far.ctx, far.node.Lunard, test.Images[0]))
	far.ctl("replica test vm --end --force")
}

// convertChained converts the snapshots, and fails unless some were copy-before-write.
func (c *chainedImage) convertChained() {
	c.t.Helper()
	if result, err := c.node.API.ConvertSnapshots(c.ctx, lab.ClusterVolume); err != nil || result.Converted == 0 {
		c.t.Fatalf("convert: %+v, %v", result, err)
	}
}

// TestCopyBeforeWriteReplica sends points between two volumes with that format, also after a conversion of both.
func TestCopyBeforeWriteReplica(t *testing.T) {
	near, far := newChainedImage(t, lab.ClusterConfig{}, "wirefilter"), newChainedImage(t, lab.ClusterConfig{})
	near.replicateTo(far)
	near.sendPoint(far)
	near.sendPoint(far)
	near.convertChained()
	far.convertChained()
	near.sendPoint(far)
}

// TestCopyBeforeWriteAfterAnUpgrade continues a snapshot, a backup chain and a replica of release 0.7 without a full copy.
func TestCopyBeforeWriteAfterAnUpgrade(t *testing.T) {
	const releaseWithout = "612151b" // the last that lacks copy-before-write snapshots
	ctx, l := labtest.Open(t, chainLimit, "wirefilter")
	released := lab.ClusterConfig{Nodes: 3, Bin: labtest.ReleaseDir(ctx, t, l, releaseWithout)}
	near, far := newChainedImage(t, released), newChainedImage(t, released)
	near.take("old")
	near.backUp(true)
	near.replicateTo(far)
	near.expectChained(0, 0)
	for _, site := range []*chainedImage{far, near} {
		site.must(site.Stop())
		var starts errgroup.Group
		for _, n := range site.Nodes {
			n.Bin = site.lab.Bin
			starts.Go(func() error { return n.Restart(site.ctx) })
		}
		site.must(starts.Wait())
	}
	for range 2 {
		near.sendPoint(far)
		near.backUp(false)
	}
	near.take("new")
	near.expectContent(lab.ClusterImage)
	near.convertChained()
	far.convertChained()
}
