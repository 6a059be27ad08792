package health

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/appliance/service/problemkind"
)

// snapshotMeasurement is how long a status lets an older coordinator measure. It waits twice as long for all.
const snapshotMeasurement = time.Second

// snapshotSpace returns what the snapshots hold, of the volumes that have some and answer in time.
func (c *Checker) snapshotSpace(ctx context.Context, volumes []string) []api.SnapshotSpace {
	if c.SnapshotSpace == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*snapshotMeasurement)
	defer cancel()
	all := make([]api.SnapshotSpace, len(volumes))
	var asked errgroup.Group
	asked.SetLimit(maxVolumeQueries)
	for i, name := range volumes {
		asked.Go(func() (err error) {
			all[i], err = c.SnapshotSpace(ctx, name, snapshotMeasurement)
			return err
		})
	}
	_ = asked.Wait() // a volume that does not answer is a problem already
	return slices.DeleteFunc(all, func(s api.SnapshotSpace) bool { return s.Snapshots == 0 })
}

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
