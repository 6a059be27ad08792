package repair

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/filesystem"
)

// An incomplete online check has no result, so that the offline check follows, unless it has damage to report.
func TestIncompleteScrubIsNeverClean(t *testing.T) {
	const leftOut = "a; b; c; and 3 more"
	found := filesystem.ScrubResult{Unchecked: filesystem.Findings{Lines: []string{"a", "b", "c", "d"}, More: 2}}
	r := &repairRun{steps: make(chan api.RepairStep, 1)}
	if err := r.recordScrub(&found, nil); err != nil || r.result.Checked || r.result.Online != nil {
		t.Errorf("%+v, %v", r.result, err)
	}
	if len(r.steps) == 0 || !strings.Contains((<-r.steps).Text, leftOut) {
		t.Error("no step names what was left out")
	}
	found.Damaged = true
	if err := r.recordScrub(&found, nil); err != nil || !r.result.Checked || !r.result.Damaged ||
		!slices.Contains(r.result.Online.NotCovered, leftOut) || !slices.Contains(r.result.Online.NotCovered, "link counts") {
		t.Errorf("%+v, %+v, %v", r.result, r.result.Online, err)
	}
}

func TestInterruptedScrubKeepsFindings(t *testing.T) {
	r := &repairRun{result: api.RepairResult{Volume: "V"}}
	ended := api.Errorf(api.Unavailable, "the term has ended")
	apitest.WantRefusal(t, r.recordScrub(&filesystem.ScrubResult{}, ended), api.Unavailable, "the term has ended")
	found := filesystem.ScrubResult{Findings: filesystem.Findings{Damaged: true, Lines: []string{"inode 7: damaged"}}}
	apitest.WantRefusal(t, r.recordScrub(&found, ended), api.Failed, "inode 7: damaged", "the term has ended", "lunarctl volume repair V")
}
