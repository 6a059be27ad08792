package snapshot

import (
	"encoding/json"
	"fmt"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// replicateTo pairs the sites, and waits for the first copy of the replica "vm".
func (c *chainedImage) replicateTo(far *chainedImage) {
	c.T.Helper()
	_, err := c.Lab.Link(c.Ctx, c.Network, far.Network, lab.LongLine)
	c.Check(err)
	rules := api.SiteRules{Allow: []string{lab.ClusterVolume}}
	c.Check(lab.Pair(c.Ctx, c.Cluster.Cluster, "near", far.Cluster.Cluster, "far", rules))
	c.Ctl("replica create vm %s --site far --to %s/standby --every 24h", lab.ClusterVolume, lab.ClusterVolume)
	c.Await("the first copy", func() error {
		r, err := c.Via.API.Replica(c.Ctx, "vm")
		if err == nil && r.Newest == "" {
			err = fmt.Errorf("the replica is %+v", r)
		}
		return err
	})
}

// sendPoint changes the image, expects that only the change is sent, and compares the standby with the image.
func (c *chainedImage) sendPoint(far *chainedImage) {
	c.T.Helper()
	c.change()
	point, err := c.Via.API.RunReplica(c.Ctx, "vm")
	if err != nil || point.Sent > mib {
		c.T.Fatalf("point %+v, %v", point, err)
	}
	var test api.ReplicaTest
	far.Check(json.Unmarshal([]byte(far.Ctl("replica test vm --json")), &test))
	far.Check(c.twin.CompareExport(far.Ctx, far.Via.Lunard, test.Images[0]))
	far.Ctl("replica test vm --end --force")
}

// convertChained converts the snapshots, and fails unless some were copy-before-write.
func (c *chainedImage) convertChained() {
	c.T.Helper()
	if result, err := c.Via.API.ConvertSnapshots(c.Ctx, lab.ClusterVolume); err != nil || result.Converted == 0 {
		c.T.Fatalf("convert: %+v, %v", result, err)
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
		site.Check(site.Stop())
		for _, n := range site.Nodes {
			n.Bin = site.Lab.Bin
		}
		site.RestartNodes(site.Nodes...)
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
