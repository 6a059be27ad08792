package web

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	testLimit = 20 * time.Minute
	mib       = int64(1) << 20
	password  = "correct horse battery"
	port      = "9443"
)

// testCluster is a cluster under load and a browser.
type testCluster struct {
	*lab.Cluster
	t   *testing.T
	ctx context.Context //nolint:containedctx // of the test, whose helpers all need it
	*browser
}

func openLab(t *testing.T) (context.Context, *lab.Lab) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=web` runs it")
	}
	return labtest.Open(t, testLimit, "chromium", "nginx", "qemu-io", "mkfs.xfs", "ip")
}

// startCluster starts three nodes with consoles.
func startCluster(ctx context.Context, t *testing.T, l *lab.Lab) *lab.Cluster {
	t.Helper()
	c, err := l.Cluster(ctx, lab.ClusterConfig{Second: true, Profile: "default", Lease: "60s",
		Extra: fmt.Sprintf("\n[web]\naddress = \"0.0.0.0:%s\"\n", port)})
	labtest.Check(t, err)
	stopTogether(t, c)
	return c
}

// stopTogether stops the nodes at the end of the test, so that none waits for a lost majority.
func stopTogether(t *testing.T, c *lab.Cluster) {
	nodes := slices.Clone(c.Nodes)
	t.Cleanup(func() {
		var stops errgroup.Group
		for _, n := range nodes {
			stops.Go(func() error { return n.StopWithin(pageLimit) })
		}
		labtest.Check(t, stops.Wait())
	})
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	ctx, l := openLab(t)
	c := startCluster(ctx, t, l)
	b := &testCluster{Cluster: c, t: t, ctx: ctx}
	labtest.Check(t, c.Serve(ctx, 256*mib))
	for _, name := range []string{"web", "mail", "db-01", "db-02", "build/agent-1", "build/agent-2", "archive"} {
		_, err := c.Nodes[0].API.CreateImage(ctx, api.CreateImage{Image: lab.ClusterVolume + "/" + name + ".img",
			Size: int64(len(name)) << 30})
		labtest.Check(t, err)
	}
	for user, role := range map[string]string{"operator": api.WebAdmin, "viewer": api.WebReadOnly} {
		_, err := c.Nodes[0].CtlInput(ctx, password+"\n", "web", "user", "add", user, "--role", role)
		labtest.Check(t, err)
	}
	labtest.Check(t, c.Move(ctx, c.Nodes[0]))
	ioLoad, err := load.StartClusterLoad(ctx, c)
	labtest.Check(t, err)
	t.Cleanup(ioLoad.Abandon)
	b.browser = startBrowser(t)
	return b
}

func (b *testCluster) console(n *lab.ClusterNode) string {
	return "https://" + net.JoinHostPort(n.Address, port)
}

func (b *testCluster) signIn(n *lab.ClusterNode, user string) *browserTab {
	b.t.Helper()
	p := b.open(b.console(n))
	p.signIn(user, password)
	return p
}

// TestConsole signs in, manages images and volumes, and watches a coordinator fail.
func TestConsole(t *testing.T) {
	b := newTestCluster(t)
	first, second := b.Nodes[0], b.Nodes[1]
	p := b.open(b.console(second))
	p.typeInto("user", "operator")
	p.typeInto("password", "wrong wrong wrong")
	p.press("Enter")
	p.waitFor("the refusal", hasText("The name or the password is wrong"))
	p.screenshotVariants("signin")
	p.typeInto("password", password)
	p.press("Enter")
	p.awaitText("3 of 3 nodes up")

	b.manage(p, second)
	b.checkKeyboard(p)
	b.checkManyImages(p)

	p.navigate("live")
	p.waitFor("I/O in the charts", "[...document.querySelectorAll('.legend b')].some((b) => parseFloat(b.innerText) > 0)")
	p.waitFor("some time of it", pointsDrawn+" > 4")
	p.screenshotPages("cluster")
	lost := b.signIn(first, "viewer")
	lost.navigate("map")
	lost.awaitText("Paths between nodes")
	lost.waitFor("no change for who may look", "!document.querySelector('[data-key=validate]')")
	lost.navigate("images")
	lost.waitFor("images", hasText("web.img"))
	lost.waitFor("no new image for who may look", "!document.querySelector('[data-key=new]')")

	first.Kill()
	p.bringToFront()
	p.navigate("map")
	p.waitFor("that a node is down", hasText("Down"))
	p.waitFor("it in the top bar", "document.querySelector('.cluster .bad')")
	p.screenshotPages("failover")
	lost.bringToFront()
	lost.waitFor("that the connection is lost", hasText("No connection to n1 since"))
	lost.screenshotVariants("lost")

	labtest.Check(t, first.Restart(b.ctx))
	lost.waitFor("that the session has ended with its node", hasText("The session has ended"))
	p.bringToFront()
	p.navigate("map")
	p.waitFor("all nodes", hasText("3 of 3 voters"))
	labtest.Check(t, first.AwaitState(b.ctx, api.Direct, pageLimit))
	p.waitFor("no node that is down", "!"+hasText("Down"))
	p.checkNoErrors()
	lost.checkNoErrors()
	p.click(button("Sign out"))
	p.waitFor("the door", hasText("Storage console"))
	labtest.Check(t, b.Move(b.ctx, first))
}

// manage creates an image, takes a snapshot of it, clones it, and moves the volume.
func (b *testCluster) manage(p *browserTab, at *lab.ClusterNode) {
	b.t.Helper()
	p.navigate("images")
	p.click(button("New image …"))
	p.typeInto("path", "by-hand.img")
	p.screenshotVariants("create")
	p.click(button("Create"))
	p.waitFor("the new image", hasText("Volume1/by-hand.img is created"))
	image, err := at.API.Image(b.ctx, "Volume1/by-hand.img")
	labtest.Check(b.t, err)
	if image.Size != 1<<30 {
		b.t.Errorf("the image has %d bytes", image.Size)
	}
	p.click(row("by-hand.img"))
	p.click(button("Snapshot …"))
	p.typeInto("name", "monday")
	p.click(button("Take snapshot"))
	p.waitFor("the snapshot", "[...document.querySelectorAll('dialog td')].some((d) => d.innerText.includes('monday'))")
	snapshots, err := at.API.Snapshots(b.ctx, "Volume1")
	labtest.Check(b.t, err)
	if len(snapshots) != 1 || snapshots[0].FullName() != "Volume1/by-hand.img@monday" {
		b.t.Errorf("snapshots %+v", snapshots)
	}
	p.click(button("Clone …"))
	p.click(button("Clone"))
	p.waitFor("the clone", hasText("Volume1/by-hand-copy.img is a clone"))
	p.screenshotVariants("image")
	p.click(button("Clone …"))
	p.click(button("Clone"))
	p.waitFor("the refusal of a second one", "document.querySelector('dialog .problem')")
	p.press("Escape", "Escape")

	p.navigate("volumes")
	// The dialog keeps the states that it opened with, and a starved node is silent at times.
	labtest.Check(b.t, lab.Poll(pageLimit, func() error {
		p.click(button("Move …"))
		p.waitFor("where it can go", hasText("n3 ("))
		var up bool
		if labtest.Check(b.t, p.eval(hasText("n3 (Up)"), &up)); up {
			return nil
		}
		p.clickButtons("Cancel")
		p.awaitNoDialog()
		return errors.New("the dialog does not offer n3 as up")
	}))
	labtest.Check(b.t, p.eval("document.querySelector('[name=to]').value = 'n3'", nil))
	p.click(button("Move"))
	p.waitFor("the move", hasText("is coordinated by n3 now"))
	now, err := b.Coordinator(b.ctx)
	labtest.Check(b.t, err)
	if now != b.Nodes[2] {
		b.t.Errorf("%s coordinates", now.Name)
	}
	labtest.Check(b.t, b.Move(b.ctx, b.Nodes[0]))
}

// checkKeyboard navigates without a mouse. A dialog must trap the focus and return it.
func (b *testCluster) checkKeyboard(p *browserTab) {
	b.t.Helper()
	p.press("g", "i")
	p.waitFor("images by keys", "location.hash === '#/images' && document.querySelector('.row')")
	p.press("/")
	p.waitFor("the search's focus", "document.activeElement.type === 'search'")
	p.do("Input.insertText", map[string]any{"text": "agent"})
	p.waitFor("the images that match", hasText("2 of 10 images"))
	labtest.Check(b.t, p.eval("document.querySelector('.list').focus()", nil))
	p.press("ArrowDown", "Enter")
	p.waitFor("the dialog", "document.querySelector('dialog[open]')")
	for range 40 {
		p.press("Tab")
		var inside bool
		labtest.Check(b.t, p.eval("document.activeElement === document.body || !!document.activeElement.closest('dialog')", &inside))
		if !inside {
			b.t.Fatal("the focus left the dialog")
		}
	}
	p.press("Escape")
	p.waitFor("the focus where it was", "!document.querySelector('dialog') && document.activeElement.classList.contains('list')")
	p.press("?")
	p.waitFor("the shortcuts", hasText("Keyboard shortcuts"))
}

// checkManyImages shows 10,000 images; only the visible rows may be in the document. The list is a
// mock, because a real one would be too large for a test machine.
func (b *testCluster) checkManyImages(p *browserTab) {
	b.t.Helper()
	all := make([]api.Image, 10_000)
	for i := range all {
		all[i] = api.Image{Volume: "Volume1", Path: fmt.Sprintf("guest-%05d.img", i), Size: 1 << 34, Allocated: int64(i) << 20,
			Mapped: []api.Mapping{{Target: fmt.Sprintf("iqn.2026-01.example:rack-%d", i/256), LUN: uint16(i % 256)}}}
	}
	text, err := json.Marshal(all)
	labtest.Check(b.t, err)
	p.Mock(text)
	p.do("Fetch.enable", map[string]any{"patterns": []map[string]string{{"urlPattern": "*/api/v1/images"}}})
	p.navigate("map")
	begun := time.Now()
	p.navigate("images")
	p.waitFor("10,000 images", hasText("10000 images"))
	shown := time.Since(begun)
	var rows int
	labtest.Check(b.t, p.eval("document.querySelectorAll('.row').length", &rows))
	if rows < 5 || rows > 60 {
		b.t.Errorf("%d rows are in the document", rows)
	}
	labtest.Check(b.t, p.eval("document.querySelector('.list').focus()", nil))
	p.press("End")
	p.waitFor("the last one", hasText("guest-09999.img"))
	p.press("/")
	var took float64
	labtest.Check(b.t, p.eval(`(() => { const s = document.querySelector('input[type=search]'); const t = performance.now(); s.value = 'rack-7 0179'; s.dispatchEvent(new Event('input')); return performance.now() - t; })()`, &took))
	p.waitFor("those that match", hasText("8 of 10000 images"))
	b.t.Logf("10,000 images: shown within %v, %d rows in the document, searched in %.1f ms", shown.Round(time.Millisecond), rows, took)
	p.screenshot("many-desktop")
	p.do("Fetch.disable", map[string]any{})
	p.navigate("map")
}
