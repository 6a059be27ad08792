package web

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts/alerttest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// backupRoot is the folder of the lab whose folders a single node's console offers.
const backupRoot = "mnt"

// protectedNode is a node with a folder for backups.
type protectedNode struct {
	*singleNode
	client *api.Client
	folder string
}

func newProtectedNode(t *testing.T) *protectedNode {
	t.Helper()
	s := &protectedNode{singleNode: newSingleNode(t)}
	s.client, s.folder = api.NewClient(s.node.Socket), s.lab.Path(backupRoot+"/nas")
	t.Cleanup(func() { s.client.Close() })
	labtest.Check(t, os.MkdirAll(s.folder, 0o700))
	return s
}

func (p *browserTab) closeDialogs() {
	p.t.Helper()
	for open := true; open; labtest.Check(p.t, p.eval("Boolean(document.querySelector('dialog[open]'))", &open)) {
		p.click("document.querySelector('dialog[open]:last-of-type .close')")
	}
}

// closeCHAPDialog closes the dialog with a generated secret. The dialog below it stays open.
func (p *browserTab) closeCHAPDialog() {
	p.t.Helper()
	p.awaitText("The secret is shown only once")
	p.clickButtons("×")
}

func (p *browserTab) nextStep(what string) {
	p.t.Helper()
	p.click(fmt.Sprintf("[...document.querySelectorAll('.next-step')].find((a) => a.innerText.includes(%q))", what))
}

// TestDayTwo follows the first steps from an empty node to a scheduled backup, restores a deleted image, and gets an
// alert. It clicks, and types only into fields.
func TestDayTwo(t *testing.T) {
	s := newProtectedNode(t)
	mail := alerttest.Mail(t, alerttest.MailOptions{TLS: api.MailPlain})
	s.signIn("operator", password)
	file := s.serveDisk()
	s.scheduleBackup()
	s.addChannel(mail)
	s.deleteImage()
	s.restoreDeleted()
	s.mapImage(file)
	s.failBackup(mail)
	s.checkNoErrors()
}

// newSavedNode has a mapped image that equals the file, and that the schedule "backup" has saved.
func newSavedNode(t *testing.T) (s *protectedNode, file string) {
	t.Helper()
	s = newProtectedNode(t)
	for _, command := range []string{
		"volume add " + s.empty.Path + " --format xfs", "image create Volume1/db.img --size 16MiB",
		"target create --allow all " + target, "target map " + target + " Volume1/db.img",
		"schedule create backup backup Volume1 --when monthly --zone UTC --keep 9 --to " + s.folder,
	} {
		labtest.Check(t, s.node.Script(s.ctx, command))
	}
	file = s.fillDisk()
	labtest.Check(t, s.node.Script(s.ctx, "schedule run backup"))
	s.signIn("operator", password)
	return s, file
}

func TestUndoDelete(t *testing.T) {
	s, file := newSavedNode(t)
	s.undoDelete(file)
	s.checkNoErrors()
}

func TestRestoreAndVerify(t *testing.T) {
	s, _ := newSavedNode(t)
	s.restoreBeside()
	s.findDamage()
	s.checkNoErrors()
}

// TestRestoreMovedImage finds a moved image's snapshot and restore points, and restores the live disk in place.
func TestRestoreMovedImage(t *testing.T) {
	s, file := newSavedNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.used.Path+" --name Volume2 --format xfs --force",
		"image move Volume1/db.img Volume2/sql.img --force"))
	url := s.node.Export(target, 0).URLs[0]
	_, err := lab.Run(s.ctx, "qemu-io", "-f", "raw", "-c", "write -P 1 0 1M", url)
	labtest.Check(t, err)

	s.clickButtons("Snapshots")
	s.waitFor("a moved image", row("now Volume2/sql.img")+" && !document.querySelector('.pill.warn')")
	s.screenshotVariants("snapshots-moved")
	s.clickButtons("Images")
	s.click(row("sql.img") + ".firstChild")
	s.clickButtons("Restore points")
	s.click(row("Volume1 · backup"))
	s.awaitText("now Volume2/sql.img")
	s.clickButtons("Restore …")
	s.choose("how", "in-place")
	s.awaitText("This disk is now Volume2/sql.img")
	s.screenshotVariants("restore-moved")
	s.clickButtons("Restore")
	s.awaitText("Volume2/sql.img is restored; snapshot")
	labtest.Check(t, lab.Equal(s.ctx, file, url))
	s.checkNoErrors()
}

func TestManageSchedule(t *testing.T) {
	s, _ := newSavedNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "image create Volume1/web.img --size 1MiB"))
	s.manageSchedule()
	s.checkNoErrors()
}

// serveDisk returns the file that the disk equals.
func (s *protectedNode) serveDisk() string {
	s.nextStep("Create a volume")
	s.clickButtons("New volume …", "Create")
	s.awaitText("Volume1 is on")
	s.nextStep("Create an image")
	s.typeInto("path", "db.img")
	s.typeInto("size", "0.015625")
	s.clickButtons("Create")
	s.awaitText("db.img is created")
	s.nextStep("Map it to a target")
	s.typeInto("name", target)
	s.clickButtons("Create")
	s.click(row(target) + ".firstChild")
	s.clickButtons("Map image …")
	s.typeInto("image", "Volume1/db.img")
	s.clickButtons("Map")
	s.awaitText("db.img is LUN 0")
	s.closeDialogs()
	s.clickButtons("Overview")
	s.waitFor("three steps done", "document.querySelectorAll('.steps .done').length === 3")
	s.screenshotVariants("first-steps")
	s.nextStep("Allow a host")
	s.clickButtons("Allow initiator …")
	s.typeInto("initiator", "iqn.2008-11.org.linux-kvm")
	s.clickButtons("Allow")
	s.waitFor("the form's end", "!document.querySelector('dialog form')")
	s.closeDialogs()
	return s.fillDisk()
}

func (s *protectedNode) fillDisk() string {
	file, err := s.lab.RandomFile("db.img", 16*mib, 2)
	labtest.Check(s.t, err)
	_, err = lab.Run(s.ctx, "qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", file, s.node.Export(target, 0).URLs[0])
	labtest.Check(s.t, err)
	return file
}

func (s *protectedNode) scheduleBackup() {
	s.nextStep("Schedule a backup")
	s.awaitText("Nothing is mounted on " + s.folder)
	s.screenshotVariants("schedule-form")
	s.clickButtons("Create")
	s.awaitText("Schedule backup is created")
	s.clickButtons("Last backup")
	s.waitFor("an image without a copy", row("db.img")+".innerText.includes('not yet')")
	s.clickButtons("Schedules", "Run now …", "Run")
	s.awaitText("backup finished: wrote")
	s.clickButtons("Images")
	s.waitFor("when it was saved", row("db.img")+".querySelector('.saved time')")
	s.screenshotVariants("images-saved")
}

func (s *protectedNode) addChannel(mail *alerttest.Receiver) {
	s.nextStep("Add an alert channel")
	s.typeInto("name", "ops")
	s.typeInto("server", mail.Settings.Server)
	s.choose("tls", api.MailPlain)
	s.typeInto("from", mail.Settings.From)
	s.typeInto("to", mail.Settings.To[0])
	s.clickButtons("Add")
	s.awaitText("ops sends to")
	s.waitFor("the end of the first steps", "!document.querySelector('.next-step')")
}

func (s *protectedNode) deleteImage() {
	s.clickButtons("Images")
	s.click(row("db.img") + ".firstChild")
	s.awaitText("base of the next backup")
	s.clickButtons("Unmap …", "Unmap")
	s.awaitText("db.img is unmapped")
	s.clickButtons("Delete …", "Delete", "Delete anyway")
	s.awaitText("db.img is deleted")
}

func (s *protectedNode) restoreDeleted() {
	s.clickButtons("Protection", "Restore points")
	s.click("document.querySelector('.timeline .mark')")
	s.click("document.querySelector('.root-tasks summary')")
	s.screenshotVariants("point")
	s.clickButtons("Map …")
	s.typeInto("allow", hostName)
	s.clickButtons("Map")
	s.awaitText("Log in to iqn.2026-01.lunar.backup:")
	s.closeCHAPDialog()
	s.clickButtons("Pin …", "Pin")
	s.awaitText("is pinned")
	s.clickButtons("Restore …")
	s.awaitText("The image is recreated")
	s.screenshotVariants("restore")
	s.clickButtons("Restore")
	s.awaitText("Volume1/db.img is restored")
	s.closeDialogs()
	s.awaitText("Pinned")
	s.awaitText("0 B of 2 GiB")
	s.screenshotVariants("points-mapped")
	s.clickButtons("Unmap …", "Unmap")
	s.waitFor("no mapping", "!document.querySelector('main').innerText.includes('lunar.backup:')")
}

// mapImage gives the image to the host, which must read the file. answers are the buttons for the node's questions.
func (s *protectedNode) mapImage(file string, answers ...string) {
	s.clickButtons("Images")
	s.click(row("db.img") + ".firstChild")
	s.clickButtons("Map …")
	s.typeInto("lun", "0")
	s.clickButtons("Map")
	s.clickButtons(answers...)
	s.awaitText("is LUN 0 of")
	labtest.Check(s.t, lab.Equal(s.ctx, file, s.node.Export(target, 0).URLs[0]))
	s.closeDialogs()
}

func (s *protectedNode) undoDelete(file string) {
	s.deleteImage()
	s.clickButtons("Snapshots", "From deleted images")
	s.awaitText("base of the next backup")
	s.screenshotVariants("snapshots")
	s.click("document.querySelector('.find')")
	s.do("Input.insertText", map[string]any{"text": "db.img@backup"})
	s.click("document.querySelector('.results a[href*=snapshots]')")
	s.awaitText("The next backup to " + s.folder)
	s.screenshotVariants("snapshot")
	s.clickButtons("Recover …", "Recover")
	s.awaitText("Volume1/db.img was recovered")
	s.mapImage(file, "Reuse the number") // a clone of the snapshot has a new identity
}

// restoreBeside saves the volume by its button, and restores the image as a new one and in place.
func (s *protectedNode) restoreBeside() {
	s.clickButtons("Volumes", "Back up …")
	s.choose("how", "1")
	s.screenshotVariants("back-up")
	s.clickButtons("Back up")
	s.awaitText("Volume1 was backed up as point")
	s.clickButtons("Protection", "Restore points")
	s.click(row("manual"))
	s.clickButtons("Restore …", "Restore")
	s.awaitText("Volume1/db-restored.img is restored")
	s.clickButtons("Restore …")
	s.choose("how", "in-place")
	s.clickButtons("Restore")
	s.awaitText("holds the previous data")
	s.closeDialogs()
}

func (s *protectedNode) findDamage() {
	s.clickButtons("Verify …", "Verify")
	s.awaitText("No errors found")
	s.closeDialogs()
	files, err := filepath.Glob(s.folder + "/*/db.img@*.qcow2")
	labtest.Check(s.t, err)
	f, err := os.OpenFile(files[0], os.O_WRONLY, 0)
	labtest.Check(s.t, err)
	defer f.Close()
	info, err := f.Stat()
	labtest.Check(s.t, err)
	_, err = f.WriteAt([]byte("rot in the middle"), info.Size()/2)
	labtest.Check(s.t, err)
	s.clickButtons("Verify …", "Verify")
	s.awaitText("its checksum is wrong")
	s.screenshotVariants("verify")
	s.closeDialogs()
	s.waitFor("the damage on the time line", "document.querySelector('.mark.bad') && "+row("Damaged"))
}

func (s *protectedNode) failBackup(mail *alerttest.Receiver) {
	labtest.Check(s.t, os.Rename(s.folder, s.folder+"-away"))
	s.clickButtons("Protection", "Run now …", "Run")
	s.awaitText("backup failed on node n1")
	s.clickButtons("Cancel")
	eventually.True(s.t, "the alert arrives", func() bool {
		return strings.Contains(fmt.Sprint(mail.Bodies()), "failed on node n1: destination "+s.folder)
	})
	labtest.Check(s.t, os.Rename(s.folder+"-away", s.folder))
	s.screenshotVariants("schedules")
}

func (s *protectedNode) manageSchedule() {
	s.clickButtons("Protection", "Details", "Pause …", "Pause")
	s.waitFor("the history", "/it is paused[^]*Backup .* of volume/.test(document.querySelector('.history').innerText)")
	s.screenshotVariants("schedule")
	s.clickButtons("Change …")
	s.choose("when", "hourly")
	s.choose("keep", "*")
	s.typeInto("keepText", "2 daily")
	s.clickButtons("Save")
	s.awaitText("keeps fewer backups")
	s.screenshotVariants("schedule-refused")
	s.runShownCommand()
	s.clickButtons("Cancel")
	s.awaitText("hourly (UTC)")
	s.clickButtons("Change …")
	s.choose("keep", "all")
	s.clickButtons("Save")
	s.awaitText("Schedule backup is changed")
	s.clickButtons("Resume", "Delete …", "Delete")
	s.awaitText("There are no schedules")

	s.clickButtons("New schedule …")
	odd := s.lab.Path("Ann's $HOME")
	labtest.Check(s.t, os.Mkdir(odd, 0o700))
	s.typeInto("paths", "db.img\nweb.img")
	s.choose("to", "*")
	s.typeInto("toText", odd)
	s.screenshotVariants("schedule-root")
	s.runShownCommand()
	made, err := s.client.Schedule(s.ctx, "backup")
	if err != nil || made.To != odd || len(made.Sources) != 2 {
		s.t.Errorf("the command has made %+v, %v", made, err)
	}
}

// runShownCommand lets a shell split the command that the dialog offers, and runs it.
func (s *protectedNode) runShownCommand() {
	var command string
	labtest.Check(s.t, s.eval("document.querySelector('dialog:last-of-type .copyable code').innerText", &command))
	words, err := lab.Run(s.ctx, "sh", "-c", `lunarctl() { printf '%s\n' "$@"; }; `+command)
	labtest.Check(s.t, err)
	_, err = s.node.CtlInput(s.ctx, "", strings.Split(strings.TrimSpace(words), "\n")...)
	labtest.Check(s.t, err)
}

// loseAnswerScript lets the next POST reach the node, and drops its answer.
const loseAnswerScript = `((real) => { window.fetch = async (path, options) => {
	const answer = await real(path, options);
	if (options.method !== 'POST') return answer;
	window.fetch = real;
	await answer.text();
	throw new TypeError('lost');
}; })(window.fetch.bind(window))`

// TestSessionEndsInForm loses an answer and then the session, while a form is open.
func TestSessionEndsInForm(t *testing.T) {
	s := newProtectedNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs"))
	labtest.Check(t, s.node.Script(s.ctx, "image create Volume1/db.img --size 1MiB"))
	s.signIn("operator", password)
	s.clickButtons("Protection", "New schedule …")
	s.typeInto("name", "typed-before")
	s.choose("when", "monthly 03:00")
	s.endSession()
	s.screenshotVariants("session-ended")
	s.typeInto("session-password", "wrong wrong wrong")
	s.clickButtons("Sign in")
	s.awaitText("the password is wrong")
	s.typeInto("session-password", password)
	s.clickButtons("Sign in", "Create")
	s.waitFor("the schedule as it was entered",
		`/typed-before[^]*monthly/.test(document.querySelector('tbody').innerText)`)

	s.clickButtons("Volumes", "Back up …")
	labtest.Check(t, s.eval(loseAnswerScript, nil))
	s.clickButtons("Back up")
	s.awaitText("does not repeat it")
	labtest.Check(t, s.node.Stop())
	labtest.Check(t, s.node.Start(s.ctx))
	s.typeInto("session-password", password)
	s.clickButtons("Sign in", "Back up")
	s.awaitText("typed-before finished")
	s.wantRuns(1)
	s.clickButtons("Back up …", "Back up")
	s.waitFor("the form's end", "!document.querySelector('dialog')")
	s.wantRuns(2)

	s.clickButtons("Back up …")
	s.endSession()
	s.clickButtons("Discard the form")
	s.awaitText("Storage console")
	s.checkNoErrors()
}

func (s *protectedNode) endSession() {
	s.waitFor("a form", "document.querySelector('dialog form')")
	s.do("Network.clearBrowserCookies", map[string]any{})
	s.awaitText("Your form keeps what you have entered")
}

func (s *protectedNode) wantRuns(n int) {
	s.t.Helper()
	schedule, err := s.client.Schedule(s.ctx, "typed-before")
	labtest.Check(s.t, err)
	if schedule.Last.Number != int64(n) {
		s.t.Errorf("the schedule has run %d times, want %d", schedule.Last.Number, n)
	}
}
