package repair

import (
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/filesystem"
)

// An incomplete online check fails, unless it has damage to report.
func TestIncompleteScrubIsNeverClean(t *testing.T) {
	found := filesystem.ScrubResult{Unchecked: filesystem.Findings{Lines: []string{"a", "b", "c", "d"}, More: 2}}
	result := api.RepairResult{Volume: "V"}
	apitest.WantRefusal(t, recordScrub(&result, &found), api.Failed, "incomplete", "a; b; c; and 3 more", "--offline")
	if result.Checked {
		t.Errorf("%+v", result)
	}
	found.Damaged = true
	if err := recordScrub(&result, &found); err != nil || !result.Damaged ||
		!slices.Contains(result.Online.NotCovered, "a; b; c; and 3 more") || !slices.Contains(result.Online.NotCovered, "link counts") {
		t.Errorf("%+v, %+v, %v", result, result.Online, err)
	}
}
