package labtest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// describeLimit bounds the description of one node, which may hang.
const describeLimit = 10 * time.Second

// Fatalf ends the test, and describes the cluster at once, before any cleanup changes it.
func (c *Cluster) Fatalf(format string, args ...any) {
	c.T.Helper()
	c.described = true
	c.T.Fatalf("%s\n%s", fmt.Sprintf(format, args...), c.describe(c.Ctx))
}

// endFailedTest collects the evidence while the daemons still run.
func (c *Cluster) endFailedTest(ctx context.Context, t *testing.T) {
	if !c.described {
		t.Logf("the cluster after the failure:\n%s", c.describe(ctx))
	}
	if keepFolder(true) != "" {
		c.Lab.QuitDaemons() // the kept logs then have their stacks
	}
	if c.config.Mirror {
		for _, n := range c.Nodes { // frozen I/O would keep its daemon from ending
			n.Host.PowerOff()
		}
	}
}

// describe returns each node's view of the volumes.
func (c *Cluster) describe(ctx context.Context) string {
	var text strings.Builder
	for _, n := range c.Nodes {
		text.WriteString(c.describeNode(ctx, n))
	}
	return text.String()
}

func (c *Cluster) describeNode(ctx context.Context, n *lab.ClusterNode) string {
	ctx, cancel := context.WithTimeout(ctx, describeLimit)
	defer cancel()
	var kernel string
	if c.config.Mirror {
		kernel, _ = n.Host.Shell(ctx, lab.MirrorState) // first, because the daemon may use up the time
	}
	var text strings.Builder
	volumes, err := n.API.Volumes(ctx)
	fmt.Fprintf(&text, "%s: exited %t, error %v\n", n.Name, HasExited(n), err)
	for i := range volumes {
		v := &volumes[i]
		fmt.Fprintf(&text, "  %s: coordinator %q, %s (%s)\n", v.Name, v.Coordinator, v.State, v.Reason)
		if v.Mirror != nil {
			fmt.Fprintf(&text, "    %+v\n", *v.Mirror)
		}
	}
	return text.String() + kernel
}
