package upgrade

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestMissingFeatureOnOwnKernels adds a volume that a node of release 5f3984c would not find. That is
// refused while the node is old, up or down, and works once it is upgraded, even if it is down then.
func TestMissingFeatureOnOwnKernels(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=own-kernels runs it")
	}
	ctx, l := labtest.Open(t, testLimit, "mkfs.xfs", "ip")
	m := &mixedCluster{t: t, ctx: ctx, lab: l}
	c, err := l.Cluster(ctx, lab.ClusterConfig{
		OwnKernels: true, Serial: new("(null)"), FirstBin: m.releaseDir("5f3984c"), Lease: lease,
	})
	labtest.Check(t, err)
	old, recent := c.Nodes[0], c.Nodes[1]
	if v, err := recent.API.Version(ctx); err != nil || !slices.Contains(v.Features, api.FeaturePlaceholderSerials) {
		t.Fatalf("version %+v, %v", v, err)
	}
	add := func() error {
		_, err := recent.API.AddVolume(ctx, api.AddVolume{Device: recent.Path.Path, Format: "xfs", AllowUnfenced: true})
		return err
	}
	awaitOld := func(done func(api.Node) bool) {
		labtest.Check(t, lab.Poll(time.Minute, func() error {
			n, err := recent.API.Node(ctx, old.Name)
			if err == nil && !done(n.Node) {
				err = fmt.Errorf("the node is still %+v", n.Node)
			}
			return err
		}))
	}
	stopOld := func() {
		labtest.Check(t, old.Stop())
		awaitOld(func(n api.Node) bool { return !n.Present })
	}
	apitest.WantRefusal(t, add(), api.Refused, "node "+old.Name, api.FeaturePlaceholderSerials)
	stopOld()
	apitest.WantRefusal(t, add(), api.Refused, "node "+old.Name, api.FeaturePlaceholderSerials)

	old.Bin = l.Bin
	labtest.Check(t, old.Start(ctx))
	awaitOld(func(n api.Node) bool { return len(n.Features) > 0 })
	stopOld()
	labtest.Check(t, add())
}
