package web

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/lab/sanlab"
)

func newSANSite(t *testing.T, devices string) (*sanlab.Site, func() *browserTab) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=san` runs it")
	}
	ctx, l := openLab(t)
	s := sanlab.NewSite(ctx, t, l, lab.ClusterConfig{
		Nodes: 2, Lease: "60s", Devices: devices, Extra: fmt.Sprintf("\n[web]\naddress = \"0.0.0.0:%s\"\n", port),
	})
	_, err := s.Nodes[0].CtlInput(ctx, password+"\n", "web", "user", "add", "operator", "--role", "admin")
	labtest.Check(t, err)
	return s, func() *browserTab {
		return (&testCluster{
			Cluster: s.Cluster, t: t, ctx: ctx, browser: startBrowser(t),
		}).signIn(s.Nodes[0], "operator")
	}
}

// TestSANPanel connects two nodes to an array with mutual CHAP, and finds a new LUN with "Scan again".
func TestSANPanel(t *testing.T) {
	s, signIn := newSANSite(t, "/dev/mapper/3*")
	s.StartInitiators()
	array := s.StartArray()
	p := signIn()
	const openNode = "(location.hash = '#/node?name=n2', true)"
	p.waitFor("the node's page", openNode)
	p.awaitText(lab.InitiatorPrefix + "n2")
	p.clickButtons("Connect an array …")
	p.typeInto("portals", strings.Join(array.Portals, ", "))
	p.typeInto("user", sanlab.User)
	p.typeInto("secret", "a wrong secret")
	p.clickButtons("Connect")
	p.awaitText("rejected the CHAP user or secret")
	p.screenshot("san-refused")
	p.typeInto("secret", sanlab.Secret)
	p.click("document.querySelector('[name=mutual]')")
	p.typeInto("mutualUser", sanlab.MutualUser)
	p.typeInto("mutualSecret", sanlab.MutualSecret)
	p.clickButtons("Connect")
	p.awaitText("iSCSI, mutual CHAP")

	p.clickButtons("Volumes")
	p.awaitText("512 MiB")
	labtest.Check(t, array.Script(s.Ctx, "image create Volume1/new.img --size 700MiB",
		"target map "+sanlab.Target+" Volume1/new.img"))
	p.clickButtons("Scan again")
	p.awaitText("700 MiB")

	labtest.Check(t, s.Nodes[1].Host.CutPortal(s.Ctx, array.Portals[1]))
	p.waitFor("the node's page", openNode)
	p.awaitText("portal is unreachable")
	p.waitFor("the panel", "(document.querySelector('.san-names').closest('section').scrollIntoView(), true)")
	p.screenshotVariants("san")
	p.clickButtons("Disconnect …", "Disconnect")
	p.awaitText("Allow this node on the array")
	p.checkNoErrors()
}

// TestFencingPanel changes a volume from the lease to fence devices.
func TestFencingPanel(t *testing.T) {
	s, signIn := newSANSite(t, "")
	s.StartAgentsWithUUIDs()
	labtest.Check(t, s.Serve(s.Ctx, 16*mib))
	first, unknown := s.StartBMC(6230, sanlab.UUID(0)), s.StartBMC(6231, strings.Repeat("0", 32))
	p := signIn()
	p.clickButtons("Cluster")
	enter := func(node string, b *sanlab.BMC) {
		p.click(fmt.Sprintf(`document.querySelector('[data-key="fence-set.%s"]')`, node))
		p.typeInto("address", b.Address)
		p.typeInto("user", sanlab.BMCUser)
		p.typeInto("password", sanlab.BMCPassword)
		p.waitFor("the cipher suite", "(document.querySelector('[name=cipher]').value = '3', true)")
		p.clickButtons("Save")
	}
	enter("n1", first)
	p.awaitText("Matches the node")
	enter("n2", first)
	p.awaitText("belongs to node n1")
	p.typeInto("address", unknown.Address)
	p.clickButtons("Save")
	p.typeInto("confirm", "n2")
	p.screenshot("fencing-unverified")
	p.clickButtons("Save anyway")
	p.awaitText("Not verified")

	p.click(`document.querySelector('[data-key="fencing.Volume1"]')`)
	p.click("document.querySelector('[name=allowUnfenced]')")
	p.clickButtons("Save")
	p.awaitText("A failed node is powered off")
	p.click(`document.querySelector('[data-key="fence-test.n1"]')`)
	p.clickButtons("Test")
	p.waitFor("the result",
		"!document.querySelector('dialog') && "+hasText("The BMC of n1 responds to n2: the power is on"))
	p.screenshotVariants("fencing")
	p.checkNoErrors()
}
