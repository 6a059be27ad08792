package alerts

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	quickAlerts = "\n[alerts]\ndelay = \"1s\"\n"
	waitLimit   = 2 * time.Minute
	mib         = 1 << 20
	labHost     = 254 // the number of the test on a network of the lab
)

// awaitAlerts waits until a webhook has received exactly these states for the keys with a prefix.
// It returns the node that sent the last.
func awaitAlerts(t *testing.T, hook *alerttest.Receiver, prefix string, want ...api.Health) (sender string) {
	t.Helper()
	labtest.Check(t, lab.Poll(waitLimit, func() error {
		var got []api.Health
		for _, body := range hook.Bodies() {
			var m api.AlertMessage
			labtest.Check(t, json.Unmarshal([]byte(body), &m))
			for _, a := range m.Alerts {
				if !a.Ended.IsZero() {
					a.Health = api.HealthOK
				}
				if strings.HasPrefix(a.Key, prefix) {
					got, sender = append(got, a.Health), m.Node
				}
			}
		}
		if slices.Equal(got, want) {
			return nil
		}
		err := fmt.Errorf("%s: got %q, want %q in\n%s", prefix, got, want, strings.Join(hook.Bodies(), "\n"))
		if len(got) > len(want) {
			t.Fatal(err)
		}
		return err
	}))
	return sender
}

func awaitText(t *testing.T, want string, read func() string) {
	t.Helper()
	labtest.Check(t, lab.Poll(waitLimit, func() error {
		if got := read(); !strings.Contains(got, want) {
			time.Sleep(200 * time.Millisecond)
			return fmt.Errorf("no %q in %s", want, got)
		}
		return nil
	}))
}

func output(ctx context.Context, n *lab.Lunard, command string) func() string {
	return func() string { return fmt.Sprint(n.Ctl(ctx, strings.Fields(command)...)) }
}

func addChannel(ctx context.Context, t *testing.T, n *lab.Lunard, secret, arguments string) {
	t.Helper()
	_, err := n.CtlInput(ctx, secret+"\r\n", strings.Fields("alert add "+arguments)...)
	labtest.Check(t, err)
}

// TestFullVolume fills a volume and lets it grow, while one mail server hangs all the time.
func TestFullVolume(t *testing.T) {
	ctx, l := labtest.Open(t, 8*time.Minute, "mkfs.xfs")
	disk, err := l.Loop("disk", 1024*mib)
	labtest.Check(t, err)
	labtest.Check(t, disk.Limit(320*mib))
	n, err := l.Lunard(ctx, lab.Config{Extra: quickAlerts})
	labtest.Check(t, err)

	var refuse atomic.Bool
	hook := alerttest.Webhook(t, "127.0.0.1", func(*http.Request) bool { return refuse.Load() })
	mail := alerttest.Mail(t, alerttest.MailOptions{TLS: api.MailStartTLS, Mechanism: "PLAIN"})
	mails := func() string { return strings.Join(mail.Bodies(), "\n") }
	labtest.Check(t, os.WriteFile(l.Path("ca.pem"), []byte(mail.Settings.CA), 0o600))
	mailFlags := " --type mail --from lunar@example.org --to ops@example.org --user lunar --ca-file " + l.Path("ca.pem") + " --smtp "
	addChannel(ctx, t, n, alerttest.Password, "ops"+mailFlags+mail.Settings.Server)
	addChannel(ctx, t, n, hook.Settings.URL, "hook --type webhook")
	labtest.Check(t, n.Script(ctx, "alert test", "volume add "+disk.Path+" --format xfs"))
	awaitText(t, "a test of alert channel ops", mails)
	awaitText(t, `"name":"hook"`, func() string { text, _ := os.ReadFile(l.Path("lab-state/alerts.json")); return string(text) })
	addChannel(ctx, t, n, alerttest.Password, "hangs"+mailFlags+alerttest.Listen(t, "127.0.0.1").Addr().String())

	refuse.Store(true)
	client := api.NewClient(n.Socket)
	defer client.Close()
	v, err := client.Volume(ctx, "Volume1")
	labtest.Check(t, err)
	labtest.Check(t, n.Script(ctx, fmt.Sprintf("image create Volume1/full.img --thick --size %dMiB", v.Free/mib-20),
		"image create Volume1/thin.img --size 500MiB"))
	awaitText(t, "overcommitted by", output(ctx, n, "volume show Volume1"))
	awaitText(t, "`lunarctl volume grow Volume1`", mails)
	awaitText(t, "alert channel hook cannot deliver alerts", mails)
	awaitText(t, "403 Forbidden", output(ctx, n, "status"))
	awaitText(t, "403 Forbidden", output(ctx, n, "alert test hook"))
	shown := output(ctx, n, "alert list --json")() + output(ctx, n, "log")()
	refuse.Store(false)
	awaitAlerts(t, hook, "volume/Volume1/space", api.HealthWarning)

	labtest.Check(t, disk.Limit(0))
	awaitText(t, "can grow by 704MiB", output(ctx, n, "status"))
	labtest.Check(t, n.Script(ctx, "volume grow Volume1 --auto on"))
	awaitAlerts(t, hook, "volume/Volume1/space", api.HealthWarning, api.HealthOK)
	awaitText(t, "RESOLVED: alert channel hook cannot deliver alerts", mails)
	if show := output(ctx, n, "volume show Volume1")(); strings.Contains(show, "overcommitted") {
		t.Error(show)
	}
	if strings.Contains(shown+mails(), "s3cret") {
		t.Errorf("a secret is shown: %s%s", shown, mails())
	}
	labtest.Check(t, n.Stop())
	if files, err := lab.Run(ctx, "grep", "-rlF", "s3cret", l.Path("lab-state"), n.LogPath); lab.ExitStatus(err) != 1 {
		t.Errorf("a secret is stored in clear: %s %v", files, err)
	}
}

// TestCluster kills the sender, takes the majority away, and starts a node without it.
func TestCluster(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=alert` runs it")
	}
	t.Setenv("NO_PROXY", "*")
	ctx, l := labtest.Open(t, 10*time.Minute, "mkfs.xfs", "ip")
	c, err := l.Cluster(ctx, lab.ClusterConfig{Size: 512 * mib, Front: true, Profile: "default", Lease: "8s", Extra: quickAlerts})
	labtest.Check(t, err)
	labtest.Check(t, c.Serve(ctx, 64*mib))
	node := func(name string) *lab.ClusterNode { return c.Nodes[name[1]-'1'] }
	host := c.Front.Address(labHost).String()
	hook := alerttest.Webhook(t, host, nil)
	defer func() { t.Log(strings.Join(hook.Bodies(), "\n")) }()
	addChannel(ctx, t, c.Nodes[0].Lunard, hook.Settings.URL, "hook --type webhook")
	v, err := c.Nodes[0].API.Volume(ctx, lab.ClusterVolume)
	labtest.Check(t, err)
	labtest.Check(t, c.Nodes[0].Script(ctx, fmt.Sprintf("image create Volume1/full.img --thick --size %dMiB", v.Free/mib-30)))
	const space = "volume/Volume1/space"
	sender := node(awaitAlerts(t, hook, space, api.HealthWarning))
	others := c.Others(sender)

	t.Log("a receiver that refuses the sender gets its alerts through another node")
	picky := alerttest.Webhook(t, host, func(r *http.Request) bool { return strings.HasPrefix(r.RemoteAddr, sender.Address+":") })
	addChannel(ctx, t, sender.Lunard, picky.Settings.URL, "picky --type webhook")
	awaitAlerts(t, picky, space, api.HealthWarning)
	labtest.Check(t, sender.Script(ctx, "alert remove picky"))

	t.Log("the sender dies")
	sender.Kill()
	awaitAlerts(t, hook, "node/"+sender.Name, api.HealthCritical)
	labtest.Check(t, sender.Restart(ctx))
	awaitAlerts(t, hook, "node/"+sender.Name, api.HealthCritical, api.HealthOK)

	t.Log("the majority dies, and a node is started without it")
	last, outage := others[1], "database/"+others[1].Name
	sender.Kill()
	others[0].Kill()
	awaitAlerts(t, hook, outage, api.HealthCritical)
	awaitText(t, `"sent"`, func() string { text, _ := os.ReadFile(l.Path(last.Name + "-state/alerts.json")); return string(text) })
	last.Kill()
	_ = sender.Start(ctx) // it gives up without a majority
	awaitAlerts(t, hook, "database/"+sender.Name, api.HealthCritical)
	<-sender.Exited()
	started := make(chan error)
	for _, n := range c.Nodes {
		go func() { started <- n.Restart(ctx) }()
	}
	for range c.Nodes {
		labtest.Check(t, <-started)
	}
	awaitAlerts(t, hook, outage, api.HealthCritical, api.HealthOK)
	awaitAlerts(t, hook, "database/"+sender.Name, api.HealthCritical, api.HealthOK)

	awaitAlerts(t, hook, space, api.HealthWarning)
	labtest.Check(t, last.Script(ctx, "image delete Volume1/full.img --force"))
	awaitAlerts(t, hook, space, api.HealthWarning, api.HealthOK)
	labtest.Check(t, c.Stop())
}

// TestMinority checks that nodes that reach each other send one alert about a lost majority.
func TestMinority(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=alert` runs it")
	}
	t.Setenv("NO_PROXY", "*")
	ctx, l := labtest.Open(t, 5*time.Minute, "ip")
	c, err := l.Cluster(ctx, lab.ClusterConfig{Nodes: 4, Size: mib, Profile: "default", Lease: "8s", Extra: "\n[alerts]\ndelay = \"6s\"\n"})
	labtest.Check(t, err)
	hook := alerttest.Webhook(t, c.Network.Address(labHost).String(), nil)
	addChannel(ctx, t, c.Nodes[0].Lunard, hook.Settings.URL, "hook --type webhook")
	for _, n := range c.Nodes {
		defer n.Kill()
		awaitText(t, "hook", func() string { text, _ := os.ReadFile(l.Path(n.Name + "-state/alerts.json")); return string(text) })
	}
	nodes, err := c.Nodes[0].API.Nodes(ctx)
	labtest.Check(t, err)
	for _, voter := range slices.DeleteFunc(nodes, func(n api.Node) bool { return n.Vote != "voter" })[:2] {
		c.Nodes[voter.Name[1]-'1'].Kill()
	}
	awaitAlerts(t, hook, "database/", api.HealthCritical)
	time.Sleep(15 * time.Second) // for a second one
	awaitAlerts(t, hook, "database/", api.HealthCritical)
}
