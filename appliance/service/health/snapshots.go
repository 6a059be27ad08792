package health

import (
	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// stalledSnapshots adds one problem for each snapshot that cannot be finished.
func (a *statusBuilder) stalledSnapshots(list func() []api.Snapshot) {
	if list == nil {
		return
	}
	for _, s := range list() {
		a.addf(problemkind.SnapshotStalled, problemkind.Subject{Name: s.Volume, ID: s.Name},
			"snapshot %s@%s cannot be finished, and writes to its images may fail: %s", s.Volume, s.Name, s.Stalled)
	}
}
