package image

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/backupserver"
	"lunar/appliance/test/lab/chromium"
	"lunar/appliance/test/lab/labtest"
)

// The most effort that TestBrowserSetup may take, for both machines. A screen is a page, a dialog or a text screen.
const (
	maxScreens     = 45
	maxTypedFields = 36

	textScreens     = 2 // of each machine: the installer and the status
	installerFields = 2 // the disk and the confirmation
)

const adminPassword = "correct horse battery"

// TestBrowserSetup takes two servers from the ISO to a restored LUN, with only their screens and a browser.
func TestBrowserSetup(t *testing.T) {
	site := newSetupSite(t)
	site.startArray()
	shareHost := site.management.Address(254).String()
	share := backupserver.StartSMB(t, net.JoinHostPort(shareHost, "4450"))
	first, second := &setupUser{t: t, machine: site.install("n1")}, &setupUser{t: t, machine: site.install("n2")}
	browser := chromium.Start(t, "--ignore-certificate-errors") // firstSignIn compares the fingerprint

	first.firstSignIn(browser)
	first.bondWithVLAN("10.1.0.11/24")
	first.connectArray(site)
	first.press("Create a cluster …", "Create", "Add a node …")
	first.confirmIdentity()
	first.see("Keep the code secret")
	code := first.read("document.querySelector('.join-code code').innerText")
	first.closeDialogs()

	second.firstSignIn(browser)
	second.bondWithVLAN("10.1.0.12/24")
	second.connectArray(site)
	second.join(code)

	first.tab.Do("Page.bringToFront", struct{}{})
	first.see("n1 (Up), n2 (Up)")
	first.addDestination(share.Spec(shareHost))
	first.exportLUN()
	second.hostIO("write -P 0x5a 0 4M")
	first.backUp()
	if files, err := os.ReadDir(share.Dir); err != nil || len(files) == 0 {
		t.Errorf("the share has no backup: %v", err)
	}
	second.hostIO("write -P 0x11 1M 1M")
	first.hostIO("read -P 0x11 1M 1M")
	first.restore()

	screens, fields := 0, 0
	for _, u := range []*setupUser{first, second} {
		u.hostIO("read -P 0x5a 0 4M")
		u.checkNodePage()
		screens += textScreens + len(u.screens)
		fields += installerFields + u.fields
		t.Logf("%s: %d screens, %d typed fields", u.machine.name, textScreens+len(u.screens), installerFields+u.fields)
	}
	if screens > maxScreens || fields > maxTypedFields {
		t.Errorf("setup takes %d screens and %d typed fields; the limits are %d and %d",
			screens, fields, maxScreens, maxTypedFields)
	}
}

// setupUser operates one machine, and counts the distinct screens and the typed fields.
type setupUser struct {
	t       *testing.T
	machine *virtualMachine
	tab     *chromium.Tab
	address string
	screens map[string]bool
	fields  int
}

// onScreen waits for the pattern on the machine's screen, and returns its group in the latest match.
func (u *setupUser) onScreen(pattern string) string {
	u.t.Helper()
	var found [][]string
	u.machine.wait(pattern+" on the screen", func() bool {
		found = regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(u.machine.consoleTail(1<<20), -1)
		return found != nil
	})
	return found[len(found)-1][1]
}

func (u *setupUser) read(expression string) (text string) {
	u.t.Helper()
	labtest.Check(u.t, u.tab.Eval(expression, &text))
	return text
}

func (u *setupUser) see(text string) {
	u.t.Helper()
	u.tab.WaitFor(text, chromium.HasText(text))
	u.countScreen()
}

func (u *setupUser) countScreen() {
	u.screens[u.read(`document.querySelector('dialog:last-of-type h2')?.innerText ??
		document.title +
		document.querySelector('[aria-current=step], main .tabs [aria-pressed=true]')?.innerText`)] = true
}

func (u *setupUser) click(element string) {
	u.t.Helper()
	u.tab.WaitFor(element, element)
	u.countScreen()
	u.tab.Click(element)
}

func (u *setupUser) press(buttons ...string) {
	u.t.Helper()
	for _, text := range buttons {
		u.click(chromium.Button(text))
	}
}

// pick clicks the element of a class that includes the text.
func (u *setupUser) pick(class, text string) {
	u.t.Helper()
	u.click(fmt.Sprintf("[...document.querySelectorAll('.%s')].find((e) => e.innerText.includes(%q))?.firstChild",
		class, text))
}

// enter takes pairs of a field's name and its text.
func (u *setupUser) enter(pairs ...string) {
	u.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		u.tab.TypeInto(pairs[i], pairs[i+1])
		u.fields++
	}
}

func (u *setupUser) closeDialogs() {
	u.t.Helper()
	for u.read("document.querySelector('dialog[open]')?.tagName ?? ''") != "" {
		u.tab.Click("document.querySelector('dialog[open]:last-of-type .close')")
	}
}

// done logs a step, and saves a screenshot in the folder LUNAR_SHOTS if that is set.
func (u *setupUser) done(step string) {
	u.t.Helper()
	u.t.Logf("%s: %s", u.machine.name, step)
	if dir := os.Getenv("LUNAR_SHOTS"); dir != "" {
		var shot struct{ Data []byte }
		labtest.Check(u.t, u.tab.Call(u.tab.Session, "Page.captureScreenshot", struct{}{}, &shot))
		labtest.Check(u.t, os.WriteFile(filepath.Join(dir, u.machine.name+"-"+step+".png"), shot.Data, 0o644))
	}
}

func (u *setupUser) firstSignIn(browser *chromium.Browser) {
	u.machine.awaitShell() // only for the journal after a failure
	oneTime := u.onScreen(`^Password +(\S+) `)
	u.address = u.onScreen(`^Console +https://([\d.]+):9443`)
	conn, err := tls.Dial("tcp", u.address+":9443", &tls.Config{InsecureSkipVerify: true})
	labtest.Check(u.t, err)
	served := api.Fingerprint(conn.ConnectionState().PeerCertificates[0])
	labtest.Check(u.t, conn.Close())
	if shown := u.onScreen(`^SHA-256 +(\S+)\n`); shown != served {
		u.t.Errorf("the screen shows the fingerprint %s, and the console has %s", shown, served)
	}

	u.screens = map[string]bool{}
	u.tab = browser.NewTab()
	u.tab.Do("Emulation.setDeviceMetricsOverride", map[string]any{
		"width": 1440, "height": 1000, "deviceScaleFactor": 1, "mobile": false,
	})
	u.tab.Do("Page.navigate", map[string]any{"url": "https://" + u.address + ":9443"})
	u.enter("oneTime", oneTime, "secret", adminPassword, "again", adminPassword, "node", u.machine.name)
	u.press("Continue")
}

func (u *setupUser) bondWithVLAN(address string) {
	u.press("Add bond")
	for _, card := range []int{1, 2} {
		u.click(fmt.Sprintf(`document.querySelectorAll('[name^="member."]')[%d]`, card))
	}
	u.press("Save", "Add VLAN")
	u.enter("id", storageVLAN, "addresses", address)
	u.press("Save", "Apply changes", "Apply", "Keep changes")
	u.see("The network change is confirmed")
	u.onScreen(`(bond0\.` + storageVLAN + ` +` + address + `)`)
	u.done("network")
	u.press("Next")
}

func (u *setupUser) connectArray(site *setupSite) {
	site.admit(u.onScreen(`^Initiator +(iqn\S+)\n`))
	u.press("Connect an array …")
	u.enter("portals", arrayPortal+", "+otherPortal, "user", chapUser)
	u.tab.TypeInto("secret", "a-mistyped-secret")
	u.press("Connect")
	u.see("rejected the CHAP user or secret")
	u.enter("secret", chapSecret)
	u.press("Connect")
	u.see("array1 is connected")
	u.see("iSCSI " + arrayPortal)
	u.see("iSCSI " + otherPortal)
	u.onScreen(`^SAN +(connected: ` + arrayPortal + `:3260, ` + otherPortal + `:3260)`)
	u.done("san")
	u.press("Next")
}

func (u *setupUser) confirmIdentity() {
	u.enter("session-password", adminPassword)
	u.press("Confirm")
}

func (u *setupUser) join(code string) {
	u.press("Join a cluster …")
	u.enter("code", code)
	u.press("Join")
	u.confirmIdentity()
	u.see("This node has joined the cluster")
	u.enter("user", "admin", "password", adminPassword)
	u.press("Sign in")
	u.see("n1 (Up), n2 (Up)")
	u.done("cluster")
}

func (u *setupUser) addDestination(share api.DestinationSpec) {
	u.press("Next", "Add destination")
	u.tab.Choose("type", "smb")
	u.enter("server", share.Server, "share", share.Share, "user", share.User, "password", share.Secret)
	u.press("Test and add")
	u.see("The test passed on every node")
	u.done("destination")
}

func (u *setupUser) exportLUN() {
	u.press("Continue to volumes", "New volume …", "Create")
	u.see("Volume1 is on")
	u.pick("next-step", "Create an image")
	u.enter("path", "db.img", "size", "0.0625")
	u.press("Create")
	u.see("db.img is created")
	u.pick("next-step", "Map it to a target")
	u.enter("name", target)
	u.press("Create")
	u.pick("row", target)
	u.press("Map image …")
	u.enter("image", "Volume1/db.img")
	u.press("Map")
	u.see("db.img is LUN 0")
	u.press("Allow initiator …")
	u.enter("initiator", "iqn.2008-11.org.linux-kvm")
	u.press("Allow")
	u.tab.WaitFor("the end of the form", "!document.querySelector('dialog form')")
	u.done("lun")
	u.closeDialogs()
}

// hostIO runs a command of qemu-io on the LUN, through this machine.
func (u *setupUser) hostIO(command string) {
	u.t.Helper()
	_, err := lab.Run(u.t.Context(), "qemu-io", "-f", "raw", "-c", command, "iscsi://"+u.address+"/"+target+"/0")
	labtest.Check(u.t, err)
}

func (u *setupUser) backUp() {
	u.pick("next-step", "Schedule a backup")
	u.press("Create")
	u.see("Schedule backup is created")
	u.press("Run now …", "Run")
	u.see("backup finished: wrote")
	u.done("backup")
}

func (u *setupUser) restore() {
	u.press("Restore points")
	u.click("document.querySelector('.timeline .mark')")
	u.press("Restore …")
	u.tab.Choose("how", "in-place")
	u.press("Restore")
	u.see("Volume1/db.img is restored")
	u.done("restore")
}

func (u *setupUser) checkNodePage() {
	u.tab.Do("Page.bringToFront", struct{}{})
	u.read("location.hash = '#/node?name=" + u.machine.name + "'")
	for _, fact := range []string{`Heartbeats\s+eBPF`, `Secure Boot\s+enabled`} {
		u.tab.WaitFor(fact, "/"+fact+"/i.test(document.body.innerText)")
	}
	u.done("node")
	u.tab.CheckNoErrors()
	screens := strings.Split(u.machine.consoleTail(1<<14), "== Lunar ==")
	u.t.Logf("the screen of %s:%s", u.machine.name, screens[len(screens)-1])
}
