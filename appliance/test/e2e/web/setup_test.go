package web

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/firstboot"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/chromium"
	"lunar/appliance/test/lab/labtest"
)

// newAppliance is a node after the first boot of an appliance, and a tab with its console.
type newAppliance struct {
	*browserTab
	node     *lab.ClusterNode
	oneTime  string
	restarts chan struct{} // the agent's requests
}

// bootNewAppliance restarts a node with an empty state directory. The test stands in for systemd and the host name.
func bootNewAppliance(ctx context.Context, t *testing.T, l *lab.Lab, n *lab.ClusterNode) *newAppliance {
	t.Helper()
	a, dir := &newAppliance{node: n, restarts: make(chan struct{}, 1)}, l.Path(n.Name+"-machine")
	config, err := os.ReadFile(n.ConfigPath)
	labtest.Check(t, err)
	m := &firstboot.Machine{
		State: dir + "/state", Run: dir + "/run", Systemd: dir + "/systemd", DaemonState: l.Path(n.Name + "-state"),
		Cmdline: "lunar.slot=a lunar.node-name=" + n.Name, Links: func() []string { return nil },
		HostName: func(name string) error {
			named := strings.Replace(string(config), fmt.Sprintf("name = %q", n.Name),
				fmt.Sprintf("name = %q", name), 1)
			return os.WriteFile(n.ConfigPath, []byte(named), 0o600)
		},
	}
	labtest.Check(t, n.Stop())
	labtest.Check(t, os.RemoveAll(m.DaemonState))
	_, err = m.Configure()
	labtest.Check(t, err)

	renamer := &firstboot.Renamer{
		Machine: m, Restart: func(context.Context) error { a.restarts <- struct{}{}; return nil },
	}
	mux := http.NewServeMux()
	firstboot.Rename.Serve(mux, renamer.Rename)
	listener, err := net.Listen("unix", dir+"/sock")
	labtest.Check(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = agent.Serve(t.Context(), listener, mux) })
	t.Cleanup(serving.Wait)
	n.Env = []string{agent.SocketVariable + "=" + dir + "/sock"}

	labtest.Check(t, n.Start(ctx))
	p, err := n.API.OneTimePassword(ctx)
	labtest.Check(t, err)
	a.oneTime = p.Password
	return a
}

func (a *newAppliance) visit(b *browser) {
	a.browserTab = b.open("https://" + net.JoinHostPort(a.node.Address, port))
	a.TrustCertificate()
}

func (a *newAppliance) enterOneTime(newPassword string) {
	a.typeInto("oneTime", a.oneTime)
	a.typeInto("secret", newPassword)
	a.typeInto("again", newPassword)
}

func (a *newAppliance) restartOnRequest(ctx context.Context) {
	select {
	case <-a.restarts:
	case <-ctx.Done():
		a.t.Fatal("the agent has not restarted lunard")
	}
	labtest.Check(a.t, a.node.Stop())
	labtest.Check(a.t, a.node.Start(ctx))
}

// TestSetupWizard makes a cluster of new nodes. The browser checks certificates, since a cluster replaces them.
func TestSetupWizard(t *testing.T) {
	ctx, l := openLab(t)
	c, err := l.Cluster(ctx, lab.ClusterConfig{
		Second: true, Apart: true, Size: 512 * mib, Profile: "default", Lease: "60s",
	})
	labtest.Check(t, err)
	first := bootNewAppliance(ctx, t, l, c.Nodes[0])
	second := bootNewAppliance(ctx, t, l, c.Nodes[1])
	third := bootNewAppliance(ctx, t, l, c.Nodes[2])
	stopTogether(t, c)
	b := &browser{t, chromium.Start(t)}

	first.visit(b)
	code := first.createCluster(ctx)
	second.visit(b)
	second.joinCluster(ctx, code)

	first.bringToFront()
	first.press("Escape")
	first.awaitText("beta (Up)")
	first.screenshotVariants("setup-cluster")
	first.clickButtons("Turn browser setup off …", "Turn off")
	first.awaitText("Browser setup is off")
	first.clickButtons("Next")
	first.awaitText("Add destination")
	first.screenshotVariants("setup-protection")
	first.clickButtons("Continue to volumes", "Sign out", "Use a one-time password")
	first.enterOneTime(password)
	first.clickButtons("Continue")
	first.awaitText("has already been used")

	// A node that joins with lunarctl brings neither its password nor its permission into the cluster.
	_, err = third.node.API.JoinCluster(ctx, api.Join{Token: code})
	apitest.WantRefusal(t, err, api.Invalid, "beta")
	code, err = first.node.Ctl(ctx, "cluster", "token", "--code")
	labtest.Check(t, err)
	labtest.Check(t, third.node.Script(ctx, "cluster join --token "+code))
	if setup, err := third.node.API.BrowserSetup(ctx); err != nil || setup.On {
		t.Errorf("browser setup after the join: %+v, %v", setup, err)
	}
	apitest.WantRefusal(t, third.node.API.RenameNode(ctx, "n3", api.RenameNode{Name: "late"}),
		api.Refused, "in a cluster")
	third.visit(b)
	third.clickButtons("Use a one-time password")
	third.enterOneTime(password)
	third.clickButtons("Continue")
	third.awaitText("no longer valid because the node has joined a cluster")
	third.clickButtons("Cancel")
	third.typeInto("user", third.oneTime)
	third.typeInto("password", password)
	third.press("Enter")
	third.awaitText("The name or the password is wrong")
	third.signIn("admin", password)
	labtest.Check(t, third.node.Script(ctx, "web setup on"))
	third.clickButtons("Tokens", "Turn on …", "Turn on")
	third.confirmIdentity(password)
	third.TrustCertificate()
	third.signIn("admin", password)
	third.awaitText("https://n3:" + port)

	audit, err := first.node.Ctl(ctx, "log", "--audit")
	labtest.Check(t, err)
	for _, a := range []*newAppliance{first, second, third} {
		if strings.Contains(audit+a.node.Log(), a.oneTime) {
			t.Errorf("the one-time password of %s is in a log", a.node.Name)
		}
		a.checkNoErrors()
	}
}

// createCluster returns a join code.
func (a *newAppliance) createCluster(ctx context.Context) (code string) {
	a.awaitText("Welcome to Lunar")
	a.screenshotVariants("setup-welcome")
	a.enterOneTime(password)
	a.typeInto("node", "alpha")
	a.clickButtons("Continue")
	a.restartOnRequest(ctx)
	a.clickButtons("Next")
	a.awaitText("Skip this step")
	a.clickButtons("Next", "Create a cluster …", "Create")
	a.awaitText("alpha (Up)")
	a.clickButtons("Add a node …")
	a.confirmIdentity(password)
	a.awaitText("Keep the code secret")
	a.screenshotVariants("setup-code")
	labtest.Check(a.t, a.eval("document.querySelector('.join-code code').innerText", &code))
	return code
}

func (a *newAppliance) joinCluster(ctx context.Context, code string) {
	const own = "valid until the join"
	a.enterOneTime(own)
	a.clickButtons("Continue", "Rename …")
	a.typeInto("node", "beta")
	a.clickButtons("Rename")
	a.restartOnRequest(ctx)
	a.awaitText("The node is now beta")
	a.signIn("admin", own)
	a.navigate("setup?step=cluster")
	a.clickButtons("Join a cluster …")
	a.typeInto("code", code[:60])
	a.clickButtons("Join")
	a.confirmIdentity(own)
	a.awaitText("not copied completely")
	a.typeInto("code", " "+code[:60]+"\r\n"+code[60:]+"\n")
	a.clickButtons("Join")
	a.awaitText("This node has joined the cluster")
	a.waitFor("the end of the old session", "fetch('/session').then((r) => r.status === 401)")
	a.signIn("admin", password)
	a.awaitText("alpha (Up), beta (Up)")
}
