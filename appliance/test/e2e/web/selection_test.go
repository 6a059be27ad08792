package web

import (
	"testing"

	"lunar/appliance/test/lab/labtest"
)

func TestSelectedRowsAndTasks(t *testing.T) {
	s := newSingleNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"image create Volume1/a.img --size 1MiB", "image create Volume1/b.img --size 1MiB --thick",
		"image create Volume1/c.img --size 1MiB",
		"target create --allow all "+target, "target map "+target+" Volume1/a.img"))
	s.signIn("operator", password)
	s.navigate("images")
	s.click(row("a.img") + ".querySelector('input')")
	s.click(row("b.img") + ".querySelector('input')")
	s.awaitText("2 selected")
	s.screenshotVariants("selection")
	s.clickButtons("Snapshot selected …", "Take snapshot")
	s.awaitText("Snapshot of 2 images: done")
	s.clickButtons("Delete selected …")
	s.click(field("force"))
	s.clickButtons("Delete")
	s.awaitText("1 of 2 failed")
	s.screenshotVariants("selection-refused")
	s.clickButtons("Cancel")
	s.waitFor("the mapped and the unselected image", row("a.img")+" && !"+row("b.img")+" && "+row("c.img"))

	s.navigate("snapshots")
	s.click(row("a.img") + ".querySelector('input')")
	s.clickButtons("Select all 2", "Delete selected …")
	s.click(field("force"))
	s.clickButtons("Delete")
	s.awaitText("There are no snapshots")

	s.navigate("tasks")
	s.waitFor("a finished task of lunarctl", row("volume.add")+"?.innerText.includes('done')")
	s.screenshotVariants("tasks")
	s.checkNoErrors()
}
