package web

import (
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const hostName = "iqn.2026-01.example:host1"

// stayLoggedIn keeps a session until the test ends. It sends commands, since the node drops a silent host.
func stayLoggedIn(t *testing.T, portal, target string) {
	t.Helper()
	host, err := load.Login(t.Context(), portal, target, hostName, 1, pageLimit)
	labtest.Check(t, err)
	var asking sync.WaitGroup
	asking.Go(func() {
		testUnitReady := make([]byte, 6)
		for err == nil {
			select {
			case <-t.Context().Done():
				return
			case <-time.After(time.Second):
				_, err = host.Do(testUnitReady, nil, 0)
			}
		}
	})
	t.Cleanup(func() {
		host.Close()
		asking.Wait()
	})
}

// declineForce waits for a refusal and cancels the offer to force, after which the command must still print a text.
func (s *singleNode) declineForce(refusal, command, prints string) {
	s.t.Helper()
	s.waitFor("the refusal", "document.querySelector('.refusal').innerText.includes('"+refusal+"')")
	s.waitFor("no flag", "!"+hasText("--force")+" && document.querySelectorAll('dialog form').length === 1")
	s.clickButtons("Cancel")
	if out, err := s.node.Ctl(s.ctx, strings.Fields(command)...); err != nil || !strings.Contains(out, prints) {
		s.t.Fatalf("%s lacks %q: %s%v", command, prints, out, err)
	}
}

// TestForceIsAsked checks that nothing is forced before the node's refusal was shown and accepted.
func TestForceIsAsked(t *testing.T) {
	s := newSingleNode(t)
	file, err := s.lab.RandomFile("web.img", 64*mib, 4)
	labtest.Check(t, err)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"target create --allow all "+target,
		"image import "+file+" Volume1/web.img --format raw", "image create Volume1/db.img --size 1MiB",
		"target map "+target+" Volume1/db.img"))
	s.signIn("operator", password)
	s.clickButtons("Targets")
	s.click(inRow(target, "Map …"))
	s.typeInto("image", "Volume1/web.img")
	s.clickButtons("Map")
	s.awaitText("Volume1/web.img is LUN 1")
	s.click(inRow(target, "Connect"))
	portal := s.copyables()[0]
	s.screenshotVariants("connect")
	s.press("Escape")
	labtest.Check(t, lab.Equal(s.ctx, file, "iscsi://"+portal+"/"+target+"/1"))
	stayLoggedIn(t, portal, target)
	s.forceTarget()
	s.forceImage()
	s.checkNoErrors()
}

func (s *singleNode) forceTarget() {
	s.waitFor("the session", row(target)+".innerText.includes('1 session')")
	s.clickButtons("Sessions")
	s.awaitText(hostName)
	s.screenshotVariants("sessions")
	s.screen(phone, "light") // which hides the row's button
	s.click(row(hostName))
	s.awaitText("The sessions of " + hostName)
	s.clickButtons("Cancel")
	s.awaitNoDialog()
	s.screen(desktop, "light")
	s.clickButtons("Hosts")
	s.waitFor("the host's path", row(hostName)+".innerText.includes('1 path')")
	s.screenshotVariants("hosts")
	s.click(row(hostName))
	s.awaitText("working")
	s.press("Escape")
	s.clickButtons("LUNs")
	s.click(inRow("db.img", "Unmap …"))
	s.clickButtons("Unmap")
	s.declineForce(hostName+" is logged in", "target show "+target, "db.img")
	s.screenshotVariants("luns")
	s.click(inRow("db.img", "Unmap …"))
	s.clickButtons("Unmap")
	s.awaitText("Unmap anyway")
	s.screenshotVariants("force")
	s.clickButtons("Unmap anyway")
	s.awaitText("LUN 0 is unmapped")

	s.navigate("images?open=Volume1/web.img")
	s.clickButtons("Unmap …", "Unmap")
	s.declineForce(hostName+" is logged in", "target show "+target, "web.img")
	s.navigate("targets")
	s.click(inRow(target, "Delete …"))
	s.clickButtons("Delete")
	s.declineForce(hostName+" is logged in", "target list", target)
	s.click(inRow(target, "Delete …"))
	s.clickButtons("Delete", "Delete anyway")
	s.awaitText("No target.")
}

func (s *singleNode) forceImage() {
	s.navigate("images?open=Volume1/web.img")
	s.clickButtons("Resize …")
	s.typeInto("size", "32")
	s.clickButtons("Resize")
	s.declineForce("is lost", "image list", "64MiB")
	s.clickButtons("Resize …")
	s.typeInto("size", "32")
	s.clickButtons("Resize", "Shrink anyway")
	s.awaitText("was resized to 32 MiB")
	s.clickButtons("Delete …", "Delete")
	s.declineForce(" of data", "image list", "web.img")
	s.navigate("images?open=Volume1/db.img")
	s.clickButtons("Delete …", "Delete")
	s.awaitText("db.img is deleted")
}
