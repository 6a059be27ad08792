package main

import (
	"fmt"
	"slices"

	"lunar/appliance/test/tiers"
)

// printEstimates prints the steps that will run, in their order.
func (f *fullRun) printEstimates(plan, pending tiers.Plan) {
	f.printWrapped("passed before:",
		plan.Where(func(s tiers.Step) bool { return !slices.Contains(pending.Names(), s.Name) }).Names())
	seconds := pending.SetupSeconds()
	for _, s := range pending {
		remark := "by the table"
		if f.records.isMeasured(s) {
			remark = "measured"
		}
		if all := len(f.records.whole[s.Name].Run); len(s.Run) < all {
			remark += fmt.Sprintf("; %d of %d tests", len(s.Run), all)
		}
		if s.Reduced {
			remark += "; fewer runs"
		}
		f.printf("plan  %-28s %4d s %s\n", s.Name, f.records.estimate(s), remark)
		seconds += f.records.estimate(s)
	}
	f.printf("%d parts for %.12s; about %d minutes, of which %d are for setup with empty caches\n",
		len(pending), f.commit, seconds/60, pending.SetupSeconds()/60)
}

// printLeft prints the parts that have not passed in full, on the assumption that the steps in planned will pass.
// concerned has the parts that the change selects.
func (f *fullRun) printLeft(planned, concerned tiers.Plan) {
	var partly, near, far []string
	for _, s := range f.tree.Steps {
		rest, pending := f.pending(s)
		i := slices.Index(planned.Names(), s.Name)
		switch {
		case !pending || i >= 0 && !planned[i].Reduced && len(planned[i].Run) >= len(rest.Run):
		case i >= 0 || f.hasPass(s.Reduce()):
			partly = append(partly, s.Name)
		case slices.Contains(concerned.Names(), s.Name):
			near = append(near, s.Name)
		default:
			far = append(far, s.Name)
		}
	}
	if len(partly)+len(near)+len(far) > 0 {
		f.printf("left for `make full ALL=1`:\n")
	}
	f.printWrapped("  run only in part:", partly)
	f.printWrapped("  selected, not run:", near)
	f.printWrapped("  not selected:", far)
}

// hasPass reports whether a pass of any of the step's tests counts for this commit.
func (f *fullRun) hasPass(s tiers.Step) bool {
	rest, pending := f.pending(s)
	return !pending || len(rest.Run) < len(s.Run)
}
