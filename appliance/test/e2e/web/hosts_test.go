package web

import (
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestDiskForAHostGroup gives a disk to three hosts in one dialog. Logins with libiscsi show who has access.
func TestDiskForAHostGroup(t *testing.T) {
	const second, third, secret = "iqn.2026-01.test:pve2", "iqn.2026-01.test:pve3", "twelve-bytes"
	s := newSingleNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"image create Volume1/shared.img --size 8MiB", "host create pve1 --initiator "+hostName))
	s.signIn("operator", password)
	s.clickButtons("Targets", "Groups", "Assign disk …")
	s.typeInto("image", "Volume1/missing.img")
	s.choose("to", "new")
	s.typeInto("group", "pve")
	s.click(memberBox)
	s.typeInto("user", "<b>u</b>")
	s.typeInto("secret", secret)
	s.typeInto("again", secret)
	for _, attempt := range [][2]string{
		{"<i>pve2</i> " + second, "<i>pve2</i>"}, {"pve2 " + hostName, "already belongs to host pve1"},
		{"pve2 " + second + "\n\npve3\tInitiatorName=" + third, "missing.img"},
	} {
		s.typeInto("newHosts", attempt[0])
		s.clickButtons("Assign")
		s.waitFor("the refusal", fmt.Sprintf("document.querySelector('.problem')?.innerText.includes(%q)", attempt[1]))
	}
	s.typeInto("image", "Volume1/shared.img")
	s.screenshotVariants("assign")
	s.clickButtons("Assign")
	s.awaitText("is assigned as LUN 0")
	s.click(row("pve3"))
	s.awaitText("user <b>u</b>")
	portal, groupTarget := s.readInstructions()
	wantLogin := func(initiator, account, result string) {
		t.Helper()
		out, err := lab.Run(s.ctx, "iscsi-readcapacity16", "-i", initiator, "iscsi://"+account+portal+"/"+groupTarget+"/0")
		if !strings.Contains(fmt.Sprint(out, err), result) {
			t.Errorf("%s with %q: want %q, got %s%v", initiator, account, result, out, err)
		}
	}
	const account = "<b>u</b>%" + secret + "@"
	for _, member := range []string{hostName, second, third} {
		wantLogin(member, account, "8388608")
	}
	wantLogin(second, "", "Authentication failure")
	wantLogin(second, "<b>u</b>%another-secret@", "Authentication failure")
	wantLogin("iqn.2026-01.test:other", account, "Authorization failure")
	s.clickButtons("Remove CHAP …", "Remove")
	s.awaitText("CHAP is removed")
	stayLoggedIn(t, portal, groupTarget)
	s.removeLoggedInHost()
	wantLogin(hostName, "", "Authorization failure")
	wantLogin(second, "", "8388608")
	s.checkNoErrors()
}

const memberBox = `document.querySelector('[name="member:pve1"]')`

func (s *singleNode) readInstructions() (portal, target string) {
	s.clickButtons("Connect")
	s.awaitText("exclusive_pref_bit")
	for _, guide := range [][2]string{{"Proxmox VE", "pvesm add"}, {"ESXi", "VMW_PSP_RR"}, {"Windows", "Multipath-IO"}} {
		s.clickButtons(guide[0])
		s.awaitText(guide[1])
	}
	s.screenshotVariants("instructions")
	shown := s.copyables()
	s.press("Escape")
	return shown[0], shown[1]
}

func (s *singleNode) removeLoggedInHost() {
	s.awaitText("1 path")
	s.screenshotVariants("host-group")
	s.press("Escape")
	s.screenshotVariants("host-groups")
	s.clickButtons("Hosts", "New host …")
	s.typeInto("name", "backup")
	s.typeInto("initiators", "iqn.2026-01.test:backup")
	s.clickButtons("Create")
	s.waitFor("the new host", row("backup"))
	s.screenshotVariants("named-hosts")
	s.click(row("pve1"))
	s.awaitText("shared.img (group)")
	s.screenshotVariants("host")
	s.press("Escape")
	s.clickButtons("Groups")
	s.click(row("pve3"))
	s.clickButtons("Hosts …")
	s.click(memberBox)
	s.clickButtons("Save", "Remove anyway")
	s.awaitText("Hosts of pve are saved")
	if out, err := s.node.Ctl(s.ctx, "session", "list"); err != nil || strings.Contains(out, hostName) {
		s.t.Errorf("the removed host has a session: %s%v", out, err)
	}
}
