package web

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/test/lab/labtest"
)

// TestAlertsAndGrowth fills a volume, reads the alerts, and grows the volume twice.
func TestAlertsAndGrowth(t *testing.T) {
	s := newSingleNode(t)
	client := api.NewClient(s.node.Socket)
	defer client.Close()
	var accept atomic.Bool
	hook := alerttest.Webhook(t, "127.0.0.1", func(*http.Request) bool { return !accept.Load() })
	_, err := client.SetAlertChannel(s.ctx, "chat", hook.Settings)
	labtest.Check(t, err)
	labtest.Check(t, s.empty.Limit(512<<20))
	v, err := client.AddVolume(s.ctx, api.AddVolume{Device: s.empty.Path, Format: "xfs"})
	labtest.Check(t, err)
	labtest.Check(t, s.node.Script(s.ctx, fmt.Sprintf("image create Volume1/full.img --thick --size %dMiB", v.Free/mib-30)))

	s.signIn("operator", password)
	s.awaitText("of volume Volume1 is free")
	s.awaitText("Alert channel chat cannot deliver alerts")
	status, err := client.Status(s.ctx)
	labtest.Check(t, err)
	s.waitFor("the list of the status", fmt.Sprint("document.querySelectorAll('.finding').length === ", len(status.Problems)))
	s.screenshotVariants("alerts")
	s.clickButtons("Alerts")
	s.waitFor("the channel without its secret", hasText("Failing")+" && !"+hasText("s3cret"))
	s.screenshotVariants("alert-channels")
	accept.Store(true)
	s.clickButtons("Test …", "Send")
	s.awaitText("chat accepted the test message")
	if got := fmt.Sprint(hook.Bodies()); !strings.Contains(got, `"test":true`) {
		t.Errorf("the webhook got %s", got)
	}

	s.clickButtons("Images", "New image …")
	s.typeInto("path", "thin.img")
	s.clickButtons("Create")
	s.awaitText("Volume1 is overcommitted")
	s.clickButtons("Volumes", "Details")
	s.awaitText("overcommitted by")
	s.screenshotVariants("overcommitted")
	s.press("Escape")
	labtest.Check(t, s.empty.Limit(2<<30))
	s.awaitText("Can grow by")
	s.clickButtons("Grow …")
	s.click(field("auto"))
	s.screenshotVariants("grow")
	s.clickButtons("Apply")
	s.awaitText("Volume1 grew from 512 MiB to 2 GiB")
	labtest.Check(t, s.empty.Limit(0))
	s.awaitText("free of 3.9 GiB")
	s.awaitText("Healthy")
	s.checkNoErrors()
}
