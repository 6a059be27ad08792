package upgrade

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/release"
)

// TestFeaturesOfAStoppedNode checks that a member counts with the features of its last session, on which the gates of
// new features and the lockout of old nodes depend.
func TestFeaturesOfAStoppedNode(t *testing.T) {
	if Previous().Version != release.Previous {
		t.Errorf("releases.txt ends with %s, but package release names %s", Previous().Version, release.Previous)
	}
	m := openLab(t)
	c, err := m.lab.Cluster(m.ctx, lab.ClusterConfig{Size: lunSize, FirstBin: m.releaseDir(Previous().Commit)})
	labtest.Check(t, err)
	old, recent := c.Nodes[0], c.Nodes[1]
	for _, upgraded := range []bool{false, true} {
		v, err := old.API.Version(m.ctx)
		labtest.Check(t, err)
		if release.TooOld(v.Features) || release.IsCurrent(v.Features) != upgraded {
			t.Fatalf("package release misjudges %+v", v)
		}
		await := func(present bool) {
			labtest.Check(t, lab.Poll(time.Minute, func() error {
				n, err := recent.API.Node(m.ctx, old.Name)
				if err == nil && (n.Present != present || !slices.Equal(n.Features, v.Features)) {
					err = fmt.Errorf("the node is still %+v", n.Node)
				}
				return err
			}))
		}
		await(true)
		m.stop(old)
		await(false)
		m.startAs(m.lab.Bin, old)
	}
}
