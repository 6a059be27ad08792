package web

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const (
	manyImages = 5000
	manyPoints = 1000
	pageBar    = time.Second
)

// showTimeScript opens a page, and returns the milliseconds until a frame shows what an expression looks for.
const showTimeScript = `new Promise((done) => {
	performance.clearResourceTimings();
	const begun = performance.now();
	location.hash = %q;
	const look = () => requestAnimationFrame(() => ((%s) ? done(performance.now() - begun) : look()));
	setTimeout(look);
})`

// A page is slow if it has an element or a request for each of thousands of objects.
const (
	maxPageElements = 1500
	maxPageRequests = 20
)

// checkPageCost counts what showTimeScript has timed. A repeated request counts once, because pages poll.
func (s *singleNode) checkPageCost(page string) {
	s.t.Helper()
	var cost struct{ Elements, Requests int }
	labtest.Check(s.t, s.eval(`({
		elements: document.querySelectorAll('*').length,
		requests: new Set(performance.getEntriesByType('resource').map((r) => new URL(r.name).pathname)).size,
	})`, &cost))
	s.t.Logf("%s: %+v", page, cost)
	if cost.Elements > maxPageElements || cost.Requests > maxPageRequests {
		s.t.Errorf("%s has %d elements and %d requests; the limits are %d and %d", page, cost.Elements, cost.Requests,
			maxPageElements, maxPageRequests)
	}
}

// TestManyImagesAndPoints times the pages of a node with many of both.
func TestManyImagesAndPoints(t *testing.T) {
	s := newProtectedNode(t)
	s.addManyImages()
	s.addManyPoints()
	s.signIn("operator", password)
	for _, page := range []struct{ name, path, shows string }{
		{"images", "images", hasText("5000 images") + " && document.querySelector('.saved')"},
		{"saved", "protection?view=images", hasText("5000 images") + " && document.querySelector('.saved')"},
		{"points", "protection?view=points", hasText("1000 points") + " && document.querySelector('.mark')"},
		{"snapshots", "snapshots", "document.querySelector('.row')"},
		{"schedules", "protection", hasText("nightly")},
	} {
		var times []time.Duration
		for range 3 {
			s.navigate("help")
			var ms float64
			labtest.Check(t, s.eval(fmt.Sprintf(showTimeScript, "#/"+page.path, page.shows), &ms))
			times = append(times, time.Duration(ms)*time.Millisecond)
		}
		slices.Sort(times)
		t.Logf("%s: %v", page.path, times)
		bars.AtMost(t, "showing "+page.path, times[1], pageBar)
		s.checkPageCost(page.path)
		s.screenshotVariants("many-" + page.name)
	}
	s.navigate("protection?view=points")
	s.click("document.querySelector('.mark.several')")
	s.awaitText(" of 1000 points")
	s.checkNoErrors()
}

// addManyImages brings them on a disk, which is faster than creating each.
func (s *protectedNode) addManyImages() {
	run := func(command ...string) {
		_, err := lab.Run(s.ctx, command...)
		labtest.Check(s.t, err)
	}
	at := s.lab.Path("filled")
	labtest.Check(s.t, os.Mkdir(at, 0o700))
	run("mkfs.xfs", "-q", s.empty.Path)
	run("unshare", "--mount", "sh", "-ec", `mount "$1" "$2"; cd "$2"; seq -f guest-%04g.img "$3" | xargs truncate -s 1M
		cd /; umount "$2"`, "sh", s.empty.Path, at, fmt.Sprint(manyImages))
	labtest.Check(s.t, s.node.Script(s.ctx, "volume add "+s.empty.Path))
}

func (s *protectedNode) addManyPoints() {
	_, err := s.client.CreateSchedule(s.ctx, api.ScheduleSpec{Name: "nightly", Task: api.TaskBackup,
		Sources: []string{"Volume1"}, When: "0 0 29 2 *", Keep: "7 daily", To: s.folder})
	labtest.Check(s.t, err)
	written := manyPoints
	if !bars.Enforced() { // a busy machine would not write them in time
		written = 3
		s.mockPoints()
	}
	for i := range written {
		_, err := s.client.RunBackup(s.ctx, api.RunBackup{Volume: "Volume1", To: s.folder, Full: true,
			Images: []string{fmt.Sprintf("Volume1/guest-%04d.img", 1+i%3)}, Series: fmt.Sprint("guest-", 1+i%3)})
		labtest.Check(s.t, err)
	}
}

// mockPoints replaces the API's list of restore points by one of six weeks.
func (s *protectedNode) mockPoints() {
	var listing api.BackupListing
	now := time.Now().Truncate(time.Hour)
	for age := manyPoints - 1; age >= 0; age-- {
		p := api.BackupPoint{Volume: "Volume1", Series: "hourly-5d1c0e6a", Taken: now.Add(-time.Duration(age) * time.Hour)}
		if p.Name = p.Taken.Format("20060102-150405-51c2"); age%24 == 0 {
			p.Series = "nightly-9b7f3a42"
		}
		for i := range 10 {
			image := fmt.Sprintf("guest-%04d.img", i+1)
			p.Images = append(p.Images, api.BackupFile{Image: "Volume1/" + image, Size: 1 << 34, Stored: int64(20+age%7) * mib,
				File: "Volume1-8c1f0e6a52d7b934/" + image + "@" + p.Name + ".qcow2", Damaged: age == 240})
		}
		listing.Points = append(listing.Points, p)
	}
	text, err := json.Marshal(listing)
	labtest.Check(s.t, err)
	s.Mock(text)
	s.do("Fetch.enable", map[string]any{"patterns": []map[string]string{{"urlPattern": "*/backup-points/listing*"}}})
}
