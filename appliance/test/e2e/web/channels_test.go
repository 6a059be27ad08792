package web

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// webhookOnNetwork starts a receiver on an address that is not a loopback one, as the console demands.
func (s *singleNode) webhookOnNetwork() *alerttest.Receiver {
	const address = "192.0.2.77"
	_, err := lab.Run(s.ctx, "ip", "address", "add", address, "dev", "lo")
	labtest.Check(s.t, err)
	s.t.Cleanup(func() { _, _ = lab.Run(context.Background(), "ip", "address", "del", address+"/32", "dev", "lo") })
	return alerttest.Webhook(s.t, address, nil)
}

// inRow returns an expression that finds a button in the row of a table or list that has a text.
func inRow(text, label string) string {
	return fmt.Sprintf("[...document.querySelectorAll('main :is(tr, .row) button')]"+
		".find((b) => b.innerText === %q && b.closest('tr, .row').innerText.includes(%q))", label, text)
}

// awaitNoDialog waits until a form has done its work.
func (p *browserTab) awaitNoDialog() {
	p.t.Helper()
	p.waitFor("the end of the dialog", "!document.querySelector('dialog')")
}

func TestAlertChannels(t *testing.T) {
	s := newSingleNode(t)
	s.signIn("operator", password)
	s.clickButtons("Alerts")
	s.awaitText("No alert channel is configured")
	hook := s.webhookOnNetwork() // early, since Chromium drops its requests when it notices the address
	s.screenshotVariants("alerts-new")
	s.mailChannel()
	s.webhookChannel(hook)
	s.waitFor("both channels, without a secret", hasText("Slack")+" && !document.body.innerHTML.includes('s3cret')")
	s.screenshotVariants("alerts-two")
	s.click(inRow("ops", "Remove …"))
	s.clickButtons("Remove")
	s.awaitText("ops is removed")
	list, err := s.node.Ctl(s.ctx, "alert", "list")
	if err != nil || strings.Contains(list, "ops") || !strings.Contains(list, "critical") {
		t.Errorf("the channels: %s%v", list, err)
	}
	s.checkNoErrors()
}

// testChannel sends a test message, which must be the receiver's next.
func (s *singleNode) testChannel(name string, at *alerttest.Receiver) (message string) {
	s.t.Helper()
	s.awaitNoDialog()
	before := len(at.Bodies())
	s.click(inRow(name, "Test …"))
	s.clickButtons("Send")
	s.awaitNoDialog()
	got := at.Bodies()
	if len(got) != before+1 || !strings.Contains(got[before], "test of alert channel "+name) {
		s.t.Fatalf("%s got %q", name, got)
	}
	return got[before]
}

func (s *singleNode) mailChannel() {
	server := alerttest.Mail(s.t, alerttest.MailOptions{TLS: api.MailStartTLS, Mechanism: "PLAIN"})
	s.clickButtons("New channel …")
	s.typeInto("name", "ops")
	s.typeInto("server", server.Settings.Server)
	s.typeInto("from", server.Settings.From)
	s.typeInto("to", "ops at example.org")
	s.typeInto("user", server.Settings.User)
	s.typeInto("password", alerttest.Password+" ")
	s.awaitText("begins or ends with a space")
	s.click(field("caFile"))
	s.typeInto("ca", server.Settings.CA)
	s.screenshotVariants("channel-mail")
	s.clickButtons("Add")
	s.awaitText("is not a mail address")
	s.typeInto("to", "ops@example.org; night@example.org,")
	s.clickButtons("Add")
	s.awaitText("ops sends to ops@example.org, night@example.org via")
	s.clickButtons("Test …", "Send")
	s.awaitText("wrong password ***")
	s.clickButtons("Cancel", "Change …")
	s.typeInto("password", alerttest.Password)
	s.clickButtons("Change")
	s.testChannel("ops", server)

	other := alerttest.Mail(s.t, alerttest.MailOptions{TLS: api.MailStartTLS, Mechanism: "PLAIN"})
	s.clickButtons("Change …")
	s.typeInto("server", other.Settings.Server)
	s.clickButtons("Change")
	s.awaitText("enter the password again")
	s.typeInto("server", server.Settings.Server)
	s.typeInto("to", "day@example.org")
	s.clickButtons("Change")
	s.awaitText("ops sends to day@example.org via")
	s.testChannel("ops", server)
}

func (s *singleNode) webhookChannel(hook *alerttest.Receiver) {
	local := alerttest.Webhook(s.t, "127.0.0.1", nil)
	s.clickButtons("New channel …")
	s.typeInto("name", "ops")
	s.choose("type", api.AlertSlack)
	s.typeInto("url", local.Settings.URL)
	s.clickButtons("Add")
	s.awaitText("Channel ops already exists")
	s.typeInto("name", "chat")
	s.clickButtons("Add")
	s.awaitText("may not go to a loopback")
	s.awaitText("lunarctl alert add chat --type slack")
	s.screenshotVariants("channel-webhook")
	s.typeInto("url", hook.Settings.URL)
	s.clickButtons("Add")
	s.testChannel("chat", hook)
	s.click(inRow("chat", "Change …"))
	s.choose("level", string(api.HealthCritical))
	s.clickButtons("Change")
	s.testChannel("chat", hook)
}
