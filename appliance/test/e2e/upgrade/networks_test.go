package upgrade

import (
	"fmt"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// A node of release 0.7 answers the MTU probes of upgraded nodes, and either can validate the cluster.
func TestProbesBesideAnOlderNode(t *testing.T) {
	ctx, l := labtest.Open(t, testLimit, "ip")
	m := &mixedCluster{t: t, ctx: ctx, lab: l}
	c, err := l.Cluster(ctx, lab.ClusterConfig{Size: lunSize, FirstBin: m.releaseDir("612151b"), Second: true})
	labtest.Check(t, err)
	old, recent := c.Nodes[0], c.Nodes[1]
	awaitMTUCheck := func(by *lab.ClusterNode, want api.Outcome) {
		t.Helper()
		labtest.Check(t, lab.Poll(eventually.Limit, func() error {
			v, err := by.API.ValidateCluster(ctx)
			checks := slices.DeleteFunc(v.Checks, func(c api.Check) bool { return c.Name != "networks:mtu" })
			if err == nil && (len(checks) == 0 || slices.ContainsFunc(checks, func(c api.Check) bool { return c.Outcome != want })) {
				err = fmt.Errorf("node %s finds %+v, want %s", by.Name, checks, want)
			}
			return err
		}))
	}
	for _, n := range c.Nodes {
		labtest.Check(t, n.Host.SetMTU(ctx, c.Second, 9000))
	}
	awaitMTUCheck(recent, api.Pass)
	awaitMTUCheck(old, api.Pass)
	labtest.Check(t, old.Host.SetSwitchMTU(ctx, c.Second, 1500))
	awaitMTUCheck(recent, api.Failure)
	awaitMTUCheck(old, api.Failure)
	labtest.Check(t, c.Stop())
}
