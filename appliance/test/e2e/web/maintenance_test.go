package web

import (
	"testing"

	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab/fileslots"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// TestNodePageAndUpdate updates and reboots a node whose slots are files.
func TestNodePageAndUpdate(t *testing.T) {
	s := newSingleNode(t)
	s.waitFor("the sign-in form", field("user"))
	m, publisher := fileslots.Start(s.ctx, t, s.lab, s.node, "n1", fileslots.Options{}), fileslots.NewPublisher(t)
	labtest.Check(t, m.Write(slot.ImageKey, publisher.PublicKey))
	s.signIn("operator", password)
	s.waitFor("the refusal of an unsigned bundle", `(async () => {
		const { csrf } = await (await fetch('/session')).json();
		const r = await fetch('/api/v1/cluster/update?allow-unsigned=true',
			{ method: 'PUT', headers: { 'Lunar-CSRF': csrf } });
		return (await r.text()).includes('only install signed bundles');
	})()`)
	s.clickButtons("Cluster", "Update …")
	s.attach(fileslots.NewPublisher(t).Bundle(t, "2.0"))
	s.clickButtons("Start update")
	s.awaitText("signed with another key")
	s.screenshotVariants("update-refused")
	s.attach(publisher.Bundle(t, "2.0"))
	s.clickButtons("Start update")
	s.awaitText("The update to 2.0 has started")
	s.do("Page.navigate", map[string]any{"url": "about:blank"})
	eventually.NoError(t, "the update finishes without the browser", func() error {
		return s.node.Script(s.ctx, "update status --wait")
	})

	s.browserTab = s.open("http://" + s.address)
	s.signIn("operator", password)
	s.clickButtons("Cluster")
	s.awaitText("Updated")
	s.screenshotVariants("update")
	s.click(`document.querySelector('[data-key="node n1"]')`)
	s.awaitText("Secure Boot")
	s.awaitText("Slot b is running")
	s.awaitText("DNS")
	s.awaitText("Initiator name")
	s.screenshotVariants("node")
	s.waitFor("a support bundle", `fetch(document.querySelector('[data-key="support"]').href)
		.then((r) => new Response(r.body.pipeThrough(new DecompressionStream('gzip'))).text())
		.then((text) => text.includes('lunar-support/n1/slots.json'))`)
	s.checkNoErrors()
	s.clickButtons("Reboot …", "Reboot")
	eventually.True(t, "the node reboots", func() bool { return m.Reboots.Load() == 2 })
}
