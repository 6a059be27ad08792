package alerts

import (
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestPlannedMaintenance restarts each node after a drain, among them the sender of alerts and the database's leader.
// No alert may be sent. The same stop without a drain then shows that the channel works.
func TestPlannedMaintenance(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=alert` runs it")
	}
	const delay = 5 * time.Second
	t.Setenv("NO_PROXY", "*")
	ctx, l := labtest.Open(t, 10*time.Minute, "mkfs.xfs", "ip")
	c, err := l.Cluster(ctx, lab.ClusterConfig{
		Size: 512 * mib, Front: true, Profile: "default", Lease: "8s", Extra: "\n[alerts]\ndelay = \"" + delay.String() + "\"\n",
	})
	labtest.Check(t, err)
	labtest.Check(t, c.Serve(ctx, 64*mib))
	hook := alerttest.Webhook(t, c.Front.Address(labHost).String(), nil)
	addChannel(ctx, t, c.Nodes[0].Lunard, hook.Settings.URL, "hook --type webhook")
	time.Sleep(3 * delay)
	before := len(hook.Bodies())
	for _, n := range c.Nodes {
		other := c.Others(n)[0]
		labtest.Check(t, other.Script(ctx, "node drain "+n.Name))
		labtest.Check(t, n.Lunard.Stop())
		awaitText(t, "node "+n.Name+" is down for maintenance", output(ctx, other.Lunard, "status"))
		time.Sleep(3 * delay)
		labtest.Check(t, n.Restart(ctx))
		awaitText(t, string(api.NodeDrained), output(ctx, other.Lunard, "node show "+n.Name))
		labtest.Check(t, other.Script(ctx, "node resume "+n.Name))
	}
	time.Sleep(3 * delay)
	if sent := hook.Bodies()[before:]; len(sent) > 0 {
		t.Fatalf("planned maintenance has sent alerts:\n%s", strings.Join(sent, "\n"))
	}
	labtest.Check(t, c.Nodes[2].Lunard.Stop())
	awaitAlerts(t, hook, "node/n3", api.HealthCritical)
	awaitText(t, "Quorum at risk: n3 is down", func() string { return strings.Join(hook.Bodies(), "\n") })
}
