package web

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/web/history"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const target = "iqn.2026-01.example:vms"

// singleNode is a new node with an empty disk and one that holds data, and a page of its console.
type singleNode struct {
	*browserTab
	ctx         context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab         *lab.Lab
	node        *lab.Lunard
	address     string // of the console
	empty, used *lab.Loop
}

func newSingleNode(t *testing.T, sections ...string) *singleNode {
	t.Helper()
	s := &singleNode{address: labtest.FreeAddress(t)}
	s.ctx, s.lab = openLab(t)
	var err error
	s.empty, err = s.lab.Loop("empty", 4096*mib)
	labtest.Check(t, err)
	s.used, err = s.lab.Loop("used", 1024*mib)
	labtest.Check(t, err)
	_, err = lab.Run(s.ctx, "mkfs.ext4", "-q", "-L", "archive", s.used.Path)
	labtest.Check(t, err)
	s.node, err = s.lab.Lunard(s.ctx, lab.Config{Name: "n1", Extra: strings.Join(sections, "") + fmt.Sprintf(
		"[alerts]\ndelay = \"1s\"\n[web]\naddress = %q\nbackup_root = %q\n[storage]\ndevices = [%q, %q]\n",
		s.address, s.lab.Path(backupRoot), s.empty.Path, s.used.Path)})
	labtest.Check(t, err)
	_, err = s.node.CtlInput(s.ctx, password+"\n", "web", "user", "add", "operator", "--role", "admin")
	labtest.Check(t, err)
	s.browserTab = startBrowser(t).open("http://" + s.address)
	s.waitFor("the sign-in form", field("user")) // a test may stop the node next
	return s
}

// TestSingleNode goes from an empty node to a host that reads its disk, by the console alone.
func TestSingleNode(t *testing.T) {
	s := newSingleNode(t)
	s.signIn("operator", password)
	s.awaitText("First steps")
	s.screenshotVariants("overview-new")
	s.makeVolumes()
	file := s.makeImages()
	s.limitImages()
	s.admitHost(file)
	s.checkWarnings()
	s.users()
	s.search()
	s.dayOfLoad()
	s.screenshotPages("single")
	s.checkNoErrors()
}

func (s *singleNode) makeVolumes() {
	s.clickButtons("Create a volume")
	s.awaitText("Holds data")
	s.screenshotVariants("volumes-new")
	s.clickButtons("Erase …", "Create")
	s.typeInto("confirm", "yes")
	s.clickButtons("Erase and create")
	s.awaitText("nothing was erased")
	s.screenshotVariants("erase")
	s.typeInto("confirm", s.used.Path)
	s.clickButtons("Erase and create")
	s.awaitText("Volume1 is online")
	labtest.Check(s.t, s.node.Script(s.ctx, "image create Volume1/kept.img --size 1MiB"))
	s.clickButtons("Repair …")
	s.choose("task", "repair")
	s.screenshotVariants("repair")
	s.clickButtons("Start")
	s.awaitText("No damage")
	s.press("Escape")
	s.clickButtons("Eject …", "Eject")
	s.awaitText("There are no volumes yet")
	s.clickButtons("Add existing volume …")
	s.typeInto("name", "Volume2")
	s.clickButtons("Add", "New volume …", "Create")
	s.waitFor("both volumes", "document.querySelectorAll('.card').length === 2 && !document.querySelector('dialog')")
	s.navigate("images")
	s.awaitText("kept.img")
}

// makeImages returns the file that it has uploaded.
func (s *singleNode) makeImages() string {
	s.clickButtons("New image …")
	s.typeInto("path", "thick.img")
	s.typeInto("size", "0.0625")
	s.click(field("thick"))
	s.clickButtons("Create")
	s.waitFor("a full bar without alarm", row("thick.img")+`.querySelector('.bar span[class=""]').style.width === '100%'`)
	s.click(row("thick.img"))
	s.clickButtons("Delete …")
	s.awaitText("64 MiB of data will be permanently lost")
	s.clickButtons("Delete", "Delete anyway")
	s.awaitText("thick.img is deleted")

	qcow2 := s.lab.Path("cloud.img")
	_, err := lab.Run(s.ctx, "qemu-img", "create", "-f", "qcow2", "-u", "-b", "base.img", "-F", "raw", qcow2, "64M")
	labtest.Check(s.t, err)
	s.clickButtons("Upload …")
	s.attach(qcow2)
	s.clickButtons("Upload")
	s.awaitText("cloud.img has a backing file")
	s.screenshotVariants("upload")
	s.clickButtons("Cancel")
	return s.upload()
}

func (s *singleNode) upload() string {
	file, err := s.lab.RandomFile("web.img", 64*mib, 4)
	labtest.Check(s.t, err)
	s.clickButtons("Upload …")
	s.attach(file)
	s.clickButtons("Upload")
	s.awaitText("Volume1/web.img is uploaded")
	return file
}

// limitImages gives a volume a limit and an image its own, and takes both away again.
func (s *singleNode) limitImages() {
	s.clickButtons("QoS limits …", "New limit …")
	s.typeInto("name", "Volume1")
	s.typeInto("iops", "5")
	s.clickButtons("Set")
	s.awaitText("10000000 IOPS, not 5")
	s.typeInto("iops", "500")
	s.clickButtons("Set")
	s.awaitText("each image in Volume1/")
	s.screenshotVariants("limits")
	s.press("Escape")

	s.click(row("web.img"))
	s.awaitText("500 IOPS, from Volume1/")
	s.clickButtons("QoS limit …")
	s.typeInto("bandwidth", "2.5")
	s.typeInto("burst", "10")
	s.clickButtons("Set")
	s.awaitText("QoS limit of Volume1/web.img: 500 IOPS")
	client := api.NewClient(s.node.Socket)
	defer client.Close()
	l, err := client.ImageLimit(s.ctx, "Volume1/web.img")
	if err != nil || l.Summary() != "500 IOPS, 2560KiB/s, burst 10s" {
		s.t.Errorf("the limit is %+v, %v", l, err)
	}
	s.clickButtons("QoS limit …")
	s.choose("kind", "inherit")
	s.clickButtons("Set")
	s.awaitText("QoS limit of Volume1/web.img: 500 IOPS, from Volume1/")
	s.press("Escape")

	s.clickButtons("QoS limits …", "Change …")
	s.choose("kind", "inherit")
	s.clickButtons("Set")
	s.awaitText("No image has a QoS limit")
	s.press("Escape")
}

// admitHost checks that the allow list and CHAP each refuse QEMU, and then admits it.
func (s *singleNode) admitHost(file string) {
	s.navigate("targets")
	s.clickButtons("New target …")
	s.typeInto("name", target)
	s.clickButtons("Create")
	s.click(row(target))
	s.clickButtons("Map image …")
	s.typeInto("image", "Volume1/web.img")
	s.clickButtons("Map", "Allow initiator …")
	s.typeInto("initiator", "iqn.2026-01.example:host1")
	s.clickButtons("Allow")
	s.waitFor("the singular", row(target)+".querySelector('.admitted').innerText === '1 initiator'")
	url := s.node.Export(target, 0).URLs[0]
	if lab.Equal(s.ctx, file, url) == nil {
		s.t.Fatal("a host that is not on the list reads the disk")
	}
	s.press("Escape")
	s.clickButtons("Refused logins")
	s.click(row("was refused"))
	s.screenshotVariants("refused")
	s.clickButtons("Allow this initiator …", "Allow")
	s.waitFor("the end of it", "!document.querySelector('dialog')")
	labtest.Check(s.t, lab.Equal(s.ctx, file, url))

	s.navigate("targets?open=" + target)
	s.clickButtons("Set CHAP …")
	s.typeInto("user", "hosts")
	s.typeInto("secret", "twelve-bytes")
	s.typeInto("again", "twelve-bites")
	s.clickButtons("Set")
	s.awaitText("The two entries do not match")
	s.typeInto("again", "twelve-bytes")
	s.clickButtons("Set")
	s.awaitText("user hosts")
	s.screenshotVariants("target")
	if lab.Equal(s.ctx, file, url) == nil {
		s.t.Fatal("a host without the secret reads the disk")
	}
	labtest.Check(s.t, lab.Equal(s.ctx, file, strings.Replace(url, "://", "://hosts%twelve-bytes@", 1)))
	s.clickButtons("Remove CHAP …", "Remove")
	s.awaitText("CHAP is removed")
	labtest.Check(s.t, lab.Equal(s.ctx, file, url))
	s.navigate("images")
	s.awaitText("LUN 0 of " + target)
	s.navigate("events")
	s.waitFor("date and author", `/^\d{4}-\d\d-\d\d [^]*operator/.test(`+row("target.chap")+".innerText)")
}

// checkWarnings checks that a warning is explained in plain words and shown first.
func (s *singleNode) checkWarnings() {
	labtest.Check(s.t, s.node.Script(s.ctx, "volume redirect Volume2 on"))
	s.navigate("overview")
	s.awaitText(api.Causes()["UserRequest"].What)
	s.navigate("map")
	s.clickButtons("Validate cluster")
	s.waitFor("the warning first", "document.querySelector('dialog .pill').innerText === 'WARNING'")
	s.awaitText("N/A")
	s.screenshotVariants("validate")
	s.press("Escape")
	labtest.Check(s.t, s.node.Script(s.ctx, "volume redirect Volume2 off"))
}

func (s *singleNode) users() {
	const spaced = " spaces count too "
	s.clickButtons("Settings", "New user …")
	s.typeInto("name", "viewer")
	s.typeInto("password", password)
	s.typeInto("again", password)
	s.clickButtons("Add")
	s.confirmIdentity(password)
	s.clickButtons("Sign out")
	s.signIn("viewer", password)
	s.clickButtons("Change password …")
	s.typeInto("current", password)
	s.typeInto("password", spaced)
	s.typeInto("again", spaced)
	s.clickButtons("Change")
	s.awaitText("Your password is changed")
	s.clickButtons("Sign out")
	s.signIn("viewer", spaced)
	s.clickButtons("Sign out")
	s.signIn("operator", password)
	s.clickButtons("Set password …")
	s.typeInto("password", password)
	s.typeInto("again", password)
	s.clickButtons("Set")
	s.confirmIdentity(password)
	s.clickButtons("Remove …", "Remove")
	s.awaitText("viewer is removed")
}

func (s *singleNode) search() {
	s.click("document.querySelector('.find')")
	s.do("Input.insertText", map[string]any{"text": "web.img"})
	s.awaitText("LUN 0 of " + target)
	s.waitFor("all results", "!document.querySelector('dialog [role=status]').innerText")
	s.screenshotVariants("search")
	s.press("Enter")
	s.waitFor("the image", "document.querySelector('dialog h2').innerText === 'Volume1/web.img'")
}

// dayOfLoad restarts the node with a made-up history, since a test cannot wait for a day.
func (s *singleNode) dayOfLoad() {
	labtest.Check(s.t, s.node.Stop())
	var day history.Store
	now, random, noise := time.Now(), rand.New(rand.NewPCG(1, 2)), 0.0
	for age := 25 * time.Hour; age > 0; age -= history.Window {
		noise = 0.98*noise + 60*random.NormFloat64()
		iops := 4000 + 2500*math.Sin(age.Hours()/3) + noise
		day.Add(&api.Top{Time: now.Add(-age), Nodes: []api.TopNode{{Rates: api.Rates{
			Read:  api.Flow{IOPS: iops, Bandwidth: iops * 32768},
			Write: api.Flow{IOPS: iops / 4, Bandwidth: iops * 16384},
			All:   api.Flow{P50: time.Duration(iops * 40), P99: time.Duration(iops * 300)},
		}, Split: api.Split{DirectRead: iops, DirectWrite: iops / 4}}}})
	}
	labtest.Check(s.t, day.Save(s.lab.Path("n1-state/history.json"), now))
	labtest.Check(s.t, s.node.Start(s.ctx))
	s.signIn("operator", password)
	s.navigate("overview")
	s.waitFor("a day in the charts", button("24 hours")+".ariaPressed === 'true' && "+pointsDrawn+" > 700")
}

// TestReverseProxy runs nginx with the manual's configuration, and with the one that people try
// first.
func TestReverseProxy(t *testing.T) {
	s := newSingleNode(t)
	plain, secure := labtest.FreeAddress(t), labtest.FreeAddress(t)
	s.startNginx(plain, secure)
	named := strings.NewReplacer("127.0.0.1", proxyName).Replace
	s.do("Page.navigate", map[string]any{"url": "http://" + named(plain)})
	s.typeInto("user", "operator")
	s.typeInto("password", password)
	s.press("Enter")
	for _, want := range []string{named(plain), s.address, "reverse proxy"} {
		s.awaitText(want)
		if !strings.Contains(s.node.Log(), want) {
			t.Errorf("lunard's log lacks %q", want)
		}
	}
	s.screenshotVariants("proxy-refused")

	s.browserTab = s.open("https://" + named(secure))
	s.signIn("operator", password)
	s.navigate("events")
	s.awaitText("following")
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs"))
	s.awaitText("volume.add")
	s.navigate("images")
	s.upload()
	labtest.Check(t, s.node.Stop())
	s.awaitText("No connection to n1")
	s.checkNoErrors()
}

func (s *singleNode) startNginx(plain, secure string) {
	block := manualNginx(s.t, "console.md",
		"listen 443", "listen "+secure, "127.0.0.1:9443", s.address, "/etc/nginx", s.lab.Dir)
	_, err := lab.Run(s.ctx, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN="+proxyName,
		"-out", s.lab.Path("storage.pem"), "-keyout", s.lab.Path("storage.key"))
	labtest.Check(s.t, err)
	s.runNginx(fmt.Sprintf("%s server { listen %s; location / { proxy_pass http://%s; } }", block, plain, s.address))
}

func (s *singleNode) runNginx(servers string) {
	config := "daemon off; master_process off; pid nginx.pid; events {}\nhttp { access_log off; " + servers + " }"
	labtest.Check(s.t, os.WriteFile(s.lab.Path("nginx.conf"), []byte(config), 0o600))
	_, err := s.lab.Start("nginx", "-p", s.lab.Dir, "-e", "stderr", "-c", "nginx.conf")
	labtest.Check(s.t, err)
	labtest.Check(s.t, lab.Poll(pageLimit, func() error { // it is written once the ports are open
		_, err := os.Stat(s.lab.Path("nginx.pid"))
		return err
	}))
}
