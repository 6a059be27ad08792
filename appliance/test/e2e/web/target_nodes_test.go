package web

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestChooseTargetNodes offers a target on named nodes, on a number of nodes, and on all nodes again.
func TestChooseTargetNodes(t *testing.T) {
	ctx, l := openLab(t)
	c := startCluster(ctx, t, l)
	labtest.Check(t, c.Serve(ctx, 64*mib))
	_, err := c.Nodes[0].CtlInput(ctx, password+"\n", "web", "user", "add", "operator", "--role", "admin")
	labtest.Check(t, err)
	b := &testCluster{Cluster: c, t: t, ctx: ctx, browser: startBrowser(t)}
	p := b.signIn(c.Nodes[0], "operator")
	p.clickButtons("Targets")
	p.click(row(lab.ClusterTarget) + "?.querySelector('strong')")

	p.clickButtons("Choose nodes …")
	p.typeInto("nodes", "n2, n9")
	p.clickButtons("Set")
	p.awaitText(`no node "n9"`)
	p.screenshotVariants("target-nodes")
	p.typeInto("nodes", "n3, n2")
	if nodes := b.submitTargetNodes(p); !slices.Equal(nodes, []string{"n2", "n3"}) {
		t.Fatalf("by names: %q", nodes)
	}
	p.screenshotVariants("target-offered")
	p.clickButtons("Connect a host")
	p.waitFor("only the chosen portals", hasText("Portals of n2")+" && !"+hasText("Portals of n1"))
	p.press("Escape")

	p.clickButtons("Choose nodes …")
	p.waitFor("the current nodes", "document.querySelector('[name=nodes]').value === 'n2, n3'")
	p.typeInto("count", "1")
	if nodes := b.submitTargetNodes(p); len(nodes) != 1 || nodes[0] == "n1" {
		t.Fatalf("one of the current nodes: %q", nodes)
	}

	p.clickButtons("Choose nodes …")
	p.typeInto("nodes", "")
	if nodes := b.submitTargetNodes(p); len(nodes) != 0 {
		t.Fatalf("all nodes: %q", nodes)
	}
	p.checkNoErrors()
}

// submitTargetNodes submits the form, and returns the target's nodes once its dialog shows what the API has.
func (b *testCluster) submitTargetNodes(p *browserTab) []string {
	b.t.Helper()
	p.clickButtons("Set")
	p.waitFor("the end of the form", "!document.querySelector('[name=nodes]')")
	targets, err := b.Nodes[0].API.Targets(b.ctx)
	labtest.Check(b.t, err)
	nodes := targets[0].Nodes
	if len(nodes) == 0 {
		p.waitFor("no list of nodes", hasText("Who may log in")+" && !"+hasText("Offered on"))
	} else {
		p.awaitText("Offered on\n" + strings.Join(nodes, ", ") + "\n")
	}
	return nodes
}
