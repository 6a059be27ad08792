package web

import (
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// newNodeWithTwoVolumes serves Volume1/web.img, and returns a file with its content.
func newNodeWithTwoVolumes(t *testing.T, size int64) (*singleNode, string) {
	t.Helper()
	s := newSingleNode(t)
	file, err := s.lab.RandomFile("web.img", size, 4)
	labtest.Check(t, err)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"volume add "+s.used.Path+" --format xfs --force", "image import "+file+" Volume1/web.img --format raw",
		"target create --allow all "+target, "target map "+target+" Volume1/web.img"))
	return s, file
}

// expectDiskAtPortal compares the target's LUN, at the portal that the console names, with a file.
func (s *singleNode) expectDiskAtPortal(file string) {
	s.t.Helper()
	s.navigate("targets")
	s.click(inRow(target, "Connect"))
	labtest.Check(s.t, lab.Equal(s.ctx, file, "iscsi://"+s.copyables()[0]+"/"+target+"/0"))
}

// TestMoveAnImage stops one move, and takes another past a loss to its end.
func TestMoveAnImage(t *testing.T) {
	s, file := newNodeWithTwoVolumes(t, 64*mib)
	labtest.Check(t, s.node.Script(s.ctx, "image create Volume2/taken.img --size 1MiB"))
	s.signIn("operator", password)
	s.navigate("images?open=Volume1/web.img")
	s.clickButtons("Move …")
	s.typeInto("path", "taken.img")
	s.clickButtons("Plan")
	s.awaitText("Volume2/taken.img exists")
	s.typeInto("path", "web.img")
	s.typeInto("bandwidth", "1")
	s.clickButtons("Plan", "Move")
	s.awaitText("copying")
	s.clickButtons("Stop …", "Stop the move")
	s.awaitText("Volume1/web.img remains in its original location")

	labtest.Check(t, s.node.Script(s.ctx, "schedule create yearly snapshot Volume1 --when monthly --keep 1"))
	s.navigate("targets")
	s.navigate("images?open=Volume1/web.img")
	s.clickButtons("Move …", "Plan")
	s.awaitText("leaves snapshot schedule yearly")
	s.clickButtons("Move anyway")
	s.awaitText("Volume1/web.img is now Volume2/web.img")
	s.expectDiskAtPortal(file)
	s.checkNoErrors()
}

// TestDrainAVolume stops one drain, and takes another past a loss until the volume is empty.
func TestDrainAVolume(t *testing.T) {
	s, file := newNodeWithTwoVolumes(t, 256*mib)
	labtest.Check(t, s.node.Script(s.ctx, "image import "+file+" Volume1/mail.img --format raw",
		"image create Volume1/db.img --size 1MiB", "schedule create monthly snapshot Volume1/db.img --when monthly --keep 1"))
	s.signIn("operator", password)
	openForm := func() {
		s.navigate("volumes")
		s.click(`document.querySelector('[data-key="Drain Volume1"]')`)
	}
	openForm()
	s.typeInto("bandwidth", "1")
	s.clickButtons("Plan")
	s.awaitText("Volume1/mail.img to Volume2/mail.img")
	s.awaitText("Will remain on Volume1")
	s.screenshotVariants("drain")
	s.clickButtons("Move 2 images")
	s.awaitText("Moving off Volume1: 2 images; 1 item will remain")
	s.clickButtons("Stop all moves off Volume1 …", "Stop the moves")
	s.awaitText("Volume1/web.img remains in its original location")
	s.waitFor("no move under way", "![...document.querySelectorAll('caption')].some((c) => c.textContent === 'Moves')")

	openForm()
	s.click(field("force"))
	s.clickButtons("Plan", "Move 3 images, 1 with losses")
	s.awaitText("Moving off Volume1: 3 images, 1 with losses")
	labtest.Check(t, s.node.Script(s.ctx, "volume drain Volume1"))
	openForm()
	s.clickButtons("Plan")
	s.awaitText("Volume1 is empty")
	s.expectDiskAtPortal(file)
	s.checkNoErrors()
}
