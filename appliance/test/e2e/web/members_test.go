package web

import (
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestMembers sees a host on another node, adds a node by the commands that the console shows, and evicts it.
func TestMembers(t *testing.T) {
	ctx, l := openLab(t)
	c := startCluster(ctx, t, l)
	labtest.Check(t, c.Serve(ctx, 64*mib))
	_, err := c.Nodes[0].CtlInput(ctx, password+"\n", "web", "user", "add", "operator", "--role", "admin")
	labtest.Check(t, err)
	b := &testCluster{Cluster: c, t: t, ctx: ctx, browser: startBrowser(t)}
	p := b.signIn(c.Nodes[0], "operator")
	b.checkRemoteSession(p)

	p.clickButtons("Cluster")
	for i, n := range c.Nodes {
		p.waitFor("the address of "+n.Name, inRow(c.Network.Address(byte(i+1)).String(), "Drain …"))
	}
	b.checkStaleNetworkForm(p)
	added := b.addNode(p)
	p.click(inRow(added.Name, "Evict …"))
	p.clickButtons("Evict")
	p.awaitText("Node " + added.Name + " is alive")
	p.typeInto("confirm", "n2")
	p.clickButtons("Evict anyway")
	p.awaitText("nothing was changed")
	p.screenshotVariants("evict")
	b.expectMembers(4)
	p.typeInto("confirm", added.Name)
	p.clickButtons("Evict anyway")
	p.awaitText(added.Name + " was removed from the cluster")
	p.screenshotVariants("evicted")
	b.expectMembers(3)
	p.checkNoErrors()
}

func (b *testCluster) expectMembers(want int) {
	b.t.Helper()
	if nodes, err := b.Nodes[0].API.Nodes(b.ctx); err != nil || len(nodes) != want {
		b.t.Fatalf("want %d nodes: %+v, %v", want, nodes, err)
	}
}

// checkRemoteSession logs a host in to another node than the console's.
func (b *testCluster) checkRemoteSession(p *browserTab) {
	p.clickButtons("Targets")
	for _, n := range b.Nodes {
		p.awaitText(n.Portal())
	}
	stayLoggedIn(b.t, b.Nodes[1].Portal(), lab.ClusterTarget)
	p.waitFor("the session", row(lab.ClusterTarget)+".innerText.includes('1 session')")
	p.click(row(lab.ClusterTarget) + ".querySelector('strong')")
	p.awaitText(", on n2")
	p.screenshotVariants("target-cluster")
	p.clickButtons("Unmap …", "Unmap")
	p.awaitText("on node n2")
	p.clickButtons("Cancel", "Connect a host")
	p.screenshotVariants("connect-cluster")
	p.press("Escape", "Escape")
}

// checkStaleNetworkForm changes a network's metric in a form that was opened before the network's role changed.
func (b *testCluster) checkStaleNetworkForm(p *browserTab) {
	c := b.Nodes[0].API
	before, err := c.Networks(b.ctx)
	labtest.Check(b.t, err)
	name, role := before.Networks[0].Name, api.RoleCluster
	if before.Networks[0].Role == role {
		role = api.RoleClusterAndClient
	}
	p.click(inRow(name, "Change …"))
	p.typeInto("metric", "77")
	_, err = c.SetNetwork(b.ctx, name, api.SetNetwork{Role: &role})
	labtest.Check(b.t, err)
	p.clickButtons("Change")
	p.awaitText(name + " is changed")
	got, err := c.SetNetwork(b.ctx, name, api.SetNetwork{})
	if err != nil || got.Role != role || got.Metric != 77 {
		b.t.Errorf("want the role %s and the metric 77: %+v, %v", role, got, err)
	}
	_, err = c.SetNetwork(b.ctx, name, api.SetNetwork{Role: &before.Networks[0].Role})
	labtest.Check(b.t, err)
}

// addNode runs the commands of the dialog as they stand.
func (b *testCluster) addNode(p *browserTab) *lab.ClusterNode {
	added, err := b.StartNonMember(b.ctx, 0)
	labtest.Check(b.t, err)
	p.clickButtons("Add a node")
	commands := p.copyables()
	token, err := b.Nodes[0].Ctl(b.ctx, strings.Fields(commands[0])[1:]...)
	labtest.Check(b.t, err)
	_, err = added.CtlInput(b.ctx, token, strings.Fields(commands[1])[1:]...)
	labtest.Check(b.t, err)
	p.awaitText(added.Name + " has joined. Up")
	p.screenshotVariants("add-node")
	p.press("Escape")
	return added
}
