package web

import (
	"context"
	"fmt"
	"os"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// consoleSite is a single node with a volume, and a page of its console.
type consoleSite struct {
	*browserTab
	ctx  context.Context //nolint:containedctx // of the test, whose helpers all need it
	node *lab.Lunard
	disk string
}

func newConsoleSite(ctx context.Context, l *lab.Lab, b *browser, name string) *consoleSite {
	disk, err := l.Loop(name+"-disk", 2048*mib)
	labtest.Check(b.t, err)
	s := installConsoleSite(ctx, l, b, name, disk.Path)
	labtest.Check(b.t, s.node.Script(ctx, "volume add "+disk.Path+" --format xfs"))
	return s
}

// installConsoleSite starts a node that sees a disk, and has no volume.
func installConsoleSite(ctx context.Context, l *lab.Lab, b *browser, name, disk string) *consoleSite {
	address := labtest.FreeAddress(b.t)
	s := &consoleSite{ctx: ctx, disk: disk}
	var err error
	s.node, err = l.Lunard(ctx, lab.Config{Name: name, Extra: fmt.Sprintf(
		"[web]\naddress = %q\nbackup_root = %q\n[storage]\ndevices = [%q]\n[replication]\naddress = %q\n",
		address, l.Path(backupRoot), disk, labtest.FreeAddress(b.t))})
	labtest.Check(b.t, err)
	for user, role := range map[string]string{"operator": api.WebAdmin, "viewer": api.WebReadOnly} {
		_, err = s.node.CtlInput(ctx, password+"\n", "web", "user", "add", user, "--role", role)
		labtest.Check(b.t, err)
	}
	s.browserTab = b.open("http://" + address)
	s.signIn("operator", password)
	s.clickButtons("Replication")
	s.awaitText("No site is paired")
	return s
}

// closeDialog closes the details of a replica, which stay open below its forms.
func (s *consoleSite) closeDialog() {
	s.waitFor("no form", "!document.querySelector('dialog form')")
	s.press("Escape")
	s.awaitNoDialog()
}

func (s *consoleSite) replica() api.Replica {
	s.t.Helper()
	client := api.NewClient(s.node.Socket)
	defer client.Close()
	r, err := client.Replica(s.ctx, "vms")
	labtest.Check(s.t, err)
	return r
}

// TestReplication takes two sites from their pairing to a disaster and back, by the console alone.
func TestReplication(t *testing.T) {
	ctx, l := openLab(t)
	carried := l.Path(backupRoot + "/carried")
	labtest.Check(t, os.MkdirAll(carried, 0o700))
	// A browser for each, since sessions on one host share their cookie.
	south, north := newConsoleSite(ctx, l, startBrowser(t), "south"), newConsoleSite(ctx, l, startBrowser(t), "north")
	file, err := l.RandomFile("db.img", 64*mib, 4)
	labtest.Check(t, err)
	labtest.Check(t, south.node.Script(ctx, "image import "+file+" Volume1/db.img", "target create --allow all "+target,
		"target map "+target+" Volume1/db.img", "backup run Volume1 --to "+carried))

	south.pairWith(north)
	south.replicateTo(north)
	north.drill(file)
	north.takeOver(south, file)
	south.takeOverAlone(north, file)
	north.deleteAll()
	south.checkReplicaViewer()
	south.checkNoErrors()
	north.checkNoErrors()
}

func (s *consoleSite) pairWith(north *consoleSite) {
	s.clickButtons("New replica …")
	s.awaitText("Pair this cluster with another site first")
	north.clickButtons("Create a token …")
	north.typeInto("name", "south")
	north.typeInto("allow", "Volume1/other")
	north.screenshotVariants("site-token")
	north.clickButtons("Create token")
	north.confirmIdentity(password)
	token := north.copyables()[0]
	north.screenshotVariants("site-secret")
	north.clickButtons("Done")

	s.clickButtons("Pair with a token …")
	s.typeInto("name", "north")
	s.typeInto("token", token)
	s.clickButtons("Pair")
	s.confirmIdentity(password)
	s.awaitText("Reachable")
}

// replicateTo makes a replica whose first copy comes from a backup.
func (s *consoleSite) replicateTo(north *consoleSite) {
	s.clickButtons("New replica …")
	s.typeInto("name", "vms")
	s.typeInto("to", "Volume1/south")
	s.typeInto("every", "1")
	s.choose("every.unit", "hours")
	s.typeInto("rate", "800")
	s.choose("rate.unit", "Mbit/s")
	s.click(field("paused"))
	s.screenshotVariants("replica-new")
	s.clickButtons("Create")
	s.awaitText("is not allowed")
	north.clickButtons("Change …")
	north.typeInto("allow", "Volume1/south")
	north.clickButtons("Save")
	north.confirmIdentityIfAsked(password)
	north.awaitNoDialog()
	s.clickButtons("Create")
	s.awaitText("Paused")

	north.clickButtons("Details", "Seed from a backup …", "Seed")
	north.awaitText("vms is seeded with 1 image")
	north.closeDialog()
	s.clickButtons("Details", "Change …")
	s.waitFor("the rate as it was entered",
		field("rate")+"?.value === '800' && "+field("rate.unit")+".value === 'Mbit/s'")
	s.typeInto("keep", "5 last")
	s.screenshotVariants("replica-change")
	s.clickButtons("Save", "Resume")
	eventually.True(s.t, "the first copy", func() bool { return s.replica().Newest != "" })
	s.clickButtons("Run now …", "Run")
	s.awaitText("was replicated")
	s.clickButtons("Verify …", "Verify")
	s.awaitText("0 images repaired")
	s.clickButtons("Pin …", "Pin")
	s.awaitText("Pinned: manual")
	s.screenshotVariants("replica-pinned")
	s.clickButtons("Unpin …", "Unpin")
	s.awaitText("is unpinned")
	s.closeDialog()
	if r := s.replica(); r.EveryNS != 3600e9 || r.Rate != 100e6 || r.Keep != "5 last" || r.NoHooks || r.NoCompress {
		s.t.Errorf("the forms have made %+v", r)
	}
	s.screenshotVariants("replication-primary")
}

func (s *consoleSite) drill(file string) {
	s.clickButtons("Details", "Test …")
	s.typeInto("allow", hostName)
	s.clickButtons("Start test")
	s.closeCHAPDialog()
	s.awaitText("Volume1/replica-test/vms/")
	s.screenshotVariants("replica-standby")
	test := s.replica().Test
	labtest.Check(s.t, s.node.Script(s.ctx, "target chap "+test.Target+" --remove", "target allow "+test.Target+" all"))
	labtest.Check(s.t, lab.Equal(s.ctx, file, s.node.Export(test.Target, 0).URLs[0]))
	s.awaitNoHost()
	s.clickButtons("End test …", "End test")
	s.awaitText("The test has ended")
	s.closeDialog()
}

func (s *consoleSite) awaitNoHost() {
	s.waitFor("no host", "fetch('/api/v1/status').then((r) => r.json()).then((s) => s.sessions === 0)")
}

func (s *consoleSite) expectServed(file string) {
	s.awaitText("This site is the primary of vms")
	labtest.Check(s.t, lab.Equal(s.ctx, file, s.node.Export(target, 0).URLs[0]))
	s.awaitNoHost()
}

func (s *consoleSite) takeOver(from *consoleSite, file string) {
	s.clickButtons("Fail over …")
	s.awaitText("No write is lost")
	s.clickButtons("Fail over")
	s.expectServed(file)
	from.awaitText("Standby")
}

// takeOverAlone fails over while a host uses the other site, which then has to be released by force.
func (s *consoleSite) takeOverAlone(from *consoleSite, file string) {
	stayLoggedIn(s.t, fmt.Sprint(from.node.Address, ":", from.node.Ports[0]), target)
	s.clickButtons("Fail over …", "Fail over")
	s.awaitText(hostName)
	s.choose("kind", "unplanned")
	s.awaitText("will be missing here")
	s.typeInto("confirm", "yes")
	s.clickButtons("Fail over")
	s.awaitText("nothing was changed")
	s.screenshotVariants("replica-failover")
	if role := s.replica().Role; role != api.ReplicaStandby {
		s.t.Fatalf("the site is %s before the failover is confirmed", role)
	}
	s.typeInto("confirm", "vms")
	s.clickButtons("Fail over")
	s.awaitText("must choose their identities")
	s.awaitText("choose how to continue")
	s.choose("identity", "keep")
	s.clickButtons("Fail over")
	s.expectServed(file)

	from.awaitText("Stale")
	from.screenshotVariants("replication-stale")
	from.clickButtons("Release …", "Release", "Release anyway")
	from.awaitText("This site is the standby of vms")
	s.clickButtons("Run now …", "Run")
	s.awaitText("was replicated")
}

func (s *consoleSite) deleteAll() {
	s.clickButtons("Details")
	s.awaitText("Diverged")
	s.screenshotVariants("replica-diverged")
	s.click("[...document.querySelectorAll('dialog tr')].find((r) => r.innerText.includes('Diverged'))" +
		"?.querySelector('.danger')")
	s.clickButtons("Delete", "Delete anyway")
	s.waitFor("its end", "/Point .* is deleted/.test(document.body.innerText)")
	s.clickButtons("Pause …", "Pause")
	s.awaitText("vms is paused")
	s.clickButtons("Delete …", "Delete", "Delete anyway")
	s.awaitText("There are no replicas")
	s.awaitNoDialog()
	s.clickButtons("Remove …", "Remove")
	s.awaitText("No site is paired")
}

// checkReplicaViewer checks that a read-only user sees the trouble, and is offered no change.
func (s *consoleSite) checkReplicaViewer() {
	s.clickButtons("Sign out")
	s.signIn("viewer", password)
	s.awaitText("Unreachable")
	s.screenshotVariants("replication-unpaired")
	s.clickButtons("Details")
	s.awaitText("Changed")
	s.waitFor("no button that changes",
		"![...document.querySelectorAll(':is(main, dialog) button')].some((b) => /…|Resume/.test(b.innerText))")
}
