package scale

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// awaitOffered waits until discovery at a node lists a target on exactly the nodes in want.
func awaitOffered(t *testing.T, at *lab.ClusterNode, target string, want ...*lab.ClusterNode) {
	t.Helper()
	labtest.Check(t, lab.Poll(time.Minute, func() error {
		out, err := lab.Run(t.Context(), "iscsi-ls", "-i", growthHost, "iscsi://"+at.Portal())
		line := "Target:" + target + " Portal:"
		missing := slices.ContainsFunc(want, func(n *lab.ClusterNode) bool { return !strings.Contains(out, line+n.Portal()) })
		if err == nil && (missing || strings.Count(out, line) != len(want)) {
			err = fmt.Errorf("discovery at %s lists other portals for %s:\n%s", at.Name, target, out)
		}
		return err
	}))
}

func TestNodeSubset(t *testing.T) {
	skipUnlessLong(t)
	ctx, l := labtest.Open(t, 5*time.Minute, "iscsi-ls")
	c, err := l.Cluster(ctx, lab.ClusterConfig{Sparse: true})
	labtest.Check(t, err)
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	config, err := os.ReadFile(n2.ConfigPath)
	labtest.Check(t, err)
	changed := strings.Replace(string(config), "[iscsi]\n", "[iscsi]\nattachment_nodes = 1\n", 1)
	labtest.Check(t, errors.Join(n2.Stop(), os.WriteFile(n2.ConfigPath, []byte(changed), 0o600), n2.Start(ctx)))
	labtest.Check(t, c.Serve(ctx, 1<<20))

	for n, portals := range map[*lab.ClusterNode]int{n1: 3, n2: 1} {
		image := lab.ClusterVolume + "/" + n.Name
		labtest.Check(t, n.Script(ctx, "image create "+image+" --size 1MiB"))
		a, err := n.API.AttachImage(ctx, image, api.AttachImage{AttachedHost: api.AttachedHost{Initiator: growthHost}})
		if err != nil || len(a.Portals) != portals {
			t.Fatalf("an image that %s attaches has the portals %v, want %d: %v", n.Name, a.Portals, portals, err)
		}
		awaitOffered(t, n3, a.Target, slices.DeleteFunc(slices.Clone(c.Nodes), func(o *lab.ClusterNode) bool {
			return !slices.Contains(a.Portals, o.Portal())
		})...)
		for i, o := range c.Nodes { // hosts that are nodes, named as by the CSI driver or by Proxmox VE
			host := api.AttachedHost{Initiator: growthHost + o.Name, Name: []string{"k8s/", ""}[i%2] + o.Name}
			if a, err = n.API.AttachImage(ctx, image, api.AttachImage{AttachedHost: host}); !slices.Contains(a.Portals, o.Portal()) {
				t.Errorf("host %s lacks its own portal in %v: %v", o.Name, a.Portals, err)
			}
		}
	}

	const target = lab.ClusterTarget
	awaitOffered(t, n1, target, n1, n2, n3)
	apitest.WantRefusal(t, n1.API.SetTargetNodes(ctx, target, api.TargetNodes{Count: 4}), api.Invalid, "at most 3")
	apitest.WantRefusal(t, n1.API.SetTargetNodes(ctx, target, api.TargetNodes{Nodes: []string{"x"}}), api.NotFound, "x")
	labtest.Check(t, n1.Script(ctx, "target offer "+target+" --nodes n3,n2", "target offer "+target+" --count 2"))
	for _, n := range c.Nodes {
		awaitOffered(t, n, target, n2, n3)
	}
	_, err = lab.QemuIO(ctx, n1.URL(target), "read 0 4k") // the other nodes still accept logins
	labtest.Check(t, err)

	labtest.Check(t, n3.Stop())
	awaitOffered(t, n2, target, n1, n2)
	labtest.Check(t, n3.Restart(ctx))
	awaitOffered(t, n3, target, n2, n3)
	labtest.Check(t, n1.Script(ctx, "target offer "+target+" --all"))
	awaitOffered(t, n2, target, n1, n2, n3)
}
