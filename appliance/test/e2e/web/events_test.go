package web

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// whollyVisible is an expression: no text of the log is cut off.
const whollyVisible = "[...document.querySelectorAll('.row .text')].every((e) => " +
	"e.scrollWidth <= e.clientWidth && e.scrollHeight <= e.clientHeight)"

// TestEvents finds a failed backup among other events, and reads its cause.
func TestEvents(t *testing.T) {
	s := newSingleNode(t)
	folder := t.TempDir()
	labtest.Check(t, s.node.Script(s.ctx, "volume add "+s.empty.Path+" --format xfs",
		"image create Volume1/lost-and-failed.img --size 1MiB --thick", "backup run Volume1 --to "+folder,
		"volume redirect Volume1 on"))
	s.failVerification(folder)
	client := api.NewClient(s.node.Socket)
	defer client.Close()
	for i := range 110 {
		_, err := client.CreateTarget(s.ctx, fmt.Sprint(target, i))
		labtest.Check(t, err)
	}
	s.signIn("operator", password)
	s.clickButtons("Events")
	s.waitFor("only the newest", row(target+"109")+" && !"+row("volume.add"))
	s.clickButtons("Show older")
	s.waitFor("the oldest", row("volume.add"))

	s.choose("severity", "error")
	s.waitFor("the failure alone", onlyRows("has failed: ")+" && "+whollyVisible)
	s.choose("severity", "warning")
	s.waitFor("a warning with its cause", row(api.Causes()["UserRequest"].What)+" && !"+row("image.create"))
	s.screenshotVariants("events-grave")
	s.screen(phone, "light")
	s.waitFor("whole causes on a phone", whollyVisible)
	s.screen(desktop, "light")
	s.choose("severity", "")
	s.click("document.querySelector('input[type=search]')")
	s.do("Input.insertText", map[string]any{"text": "IMAGE.create failed"})
	s.waitFor("the one with both words", onlyRows("lost-and-failed.img"))
	s.filterByTime()
	s.checkNoErrors()
}

// failVerification empties the files of a backup, and verifies it.
func (s *singleNode) failVerification(folder string) {
	_, err := lab.Run(s.ctx, "find", folder, "-name", "*.qcow2", "-exec", "truncate", "--size=0", "{}", "+")
	labtest.Check(s.t, err)
	if s.node.Script(s.ctx, "backup verify --from "+folder) == nil {
		s.t.Fatal("an empty copy was verified")
	}
}

func (s *singleNode) filterByTime() {
	const minute = "2006-01-02T15:04"
	now := time.Now().UTC()
	s.choose("period", "range")
	s.choose("to", now.Add(-time.Hour).Format(minute))
	s.awaitText("No event matches")
	s.choose("to", now.Format(minute))
	s.waitFor("the events up to this minute", row("image.create"))
	s.screenshotVariants("events-range")
	s.choose("from", now.Add(time.Minute).Format(minute))
	s.awaitText("No event matches")
	s.choose("period", "1")
	s.waitFor("those of the last hour", row("image.create"))
}
