package web

import (
	"testing"

	"lunar/appliance/test/lab/labtest"
)

func TestManualInTheConsole(t *testing.T) {
	const linked = "document.querySelector('.manual .linked')?.innerText"
	s := newSingleNode(t)
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"image create Volume1/a.img --size 1MiB",
		"target create --allow all "+target, "target map "+target+" Volume1/a.img"))
	s.signIn("operator", password)
	s.click(`document.querySelector('a[href*="manual?problem=target-"]')`)
	s.waitFor("the problem's section", linked+" === 'Restrict access'")
	s.screenshotVariants("manual-section")

	s.clickButtons("Contents")
	s.awaitText("Getting started")
	s.waitFor("a title for every page", `[...document.querySelectorAll('main li a')].every((a) => a.innerText !== '')`)
	s.screenshotVariants("manual-contents")
	s.click("document.querySelector('main .search')")
	s.do("Input.insertText", map[string]any{"text": "Split brain"})
	s.awaitText("Matching sections")
	s.screenshotVariants("manual-search")
	s.click("document.querySelector('.hit a')")
	s.waitFor("the best match", linked+" === 'Split brain protection'")

	s.navigate("manual?page=console.md")
	s.waitFor("a picture", "document.querySelector('.manual img')?.naturalWidth > 0")
	s.navigate("manual?problem=of-a-later-release")
	s.awaitText("Kinds of problems")
	s.screenshotVariants("manual-table")
	s.checkNoErrors()
}
