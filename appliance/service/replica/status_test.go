package replica

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

func TestProblemsOf(t *testing.T) {
	type (
		record = records.Replica
		shown  = api.Replica
	)
	standby := func(r *record, d *shown) { r.Role, d.Role = "standby", api.ReplicaStandby }
	hour := int64(time.Hour)
	for _, c := range []struct {
		change func(*record, *shown)
		kinds  string
	}{
		{func(*record, *shown) {}, ""},
		{func(_ *record, d *shown) { d.Newest = "" }, "replica-first-copy"},
		{func(_ *record, d *shown) { d.BehindNS = hour }, "replica-behind"},
		{func(r *record, d *shown) { r.Paused, d.BehindNS = true, hour }, "replica-paused"},
		{func(r *record, d *shown) { r.Paused, d.Problem = true, "x" }, "replica-failing"},
		{func(r *record, _ *shown) { r.Warnings = []string{"a hook has failed"} }, "replica-incomplete"},
		{func(r *record, d *shown) { r.Warnings, d.Problem = []string{"x"}, "y" }, "replica-failing replica-incomplete"},
		{func(_ *record, d *shown) { d.Role = api.ReplicaPromoting }, ""},
		{func(_ *record, d *shown) { d.Role, d.Problem = api.ReplicaReleasing, "x" }, "replica-halfway"},
		{func(_ *record, d *shown) { d.Points[0].Diverged = true }, "replica-diverged"},
		{func(_ *record, d *shown) { d.Role, d.Points[0].Diverged = api.ReplicaStale, true }, "replica-stale"},
		{func(_ *record, d *shown) { d.Access, d.Problem = api.ReplicaWaiting, "x" }, "replica-waiting"},
		{func(_ *record, d *shown) { d.Displaced, d.Problem = true, "x" }, "replica-displaced"},
		{func(_ *record, d *shown) { d.Access = api.ReplicaUnconfirmed }, "replica-failing"},
		// A standby goes by the primary's interval.
		{func(r *record, d *shown) { standby(r, d); d.BehindNS = hour }, ""},
		{func(r *record, d *shown) { standby(r, d); d.BehindNS = 3 * hour }, "replica-behind"},
		{func(r *record, d *shown) { standby(r, d); r.Far.Paused, d.BehindNS = true, 3*hour }, "replica-behind"},
		{func(r *record, d *shown) { standby(r, d); r.Far.Paused = true }, "replica-paused"},
		{func(r *record, d *shown) { standby(r, d); d.Newest = "" }, "replica-behind"},
		{func(r *record, d *shown) { standby(r, d); r.Obstacle = "x" }, "replica-blocked"},
		{func(r *record, d *shown) { standby(r, d); r.PeerRole = "standby" }, "replica-no-primary"},
	} {
		r := &record{Name: "vm"}
		r.Role, r.Every, r.Far.Every = "primary", time.Minute, time.Hour
		d := &shown{Role: api.ReplicaPrimary, Newest: "1.1", BehindNS: int64(time.Minute), Points: []api.ReplicaPoint{{}}}
		c.change(r, d)
		var kinds []string
		keys := map[string]bool{} // the channels get one alert for each
		for _, p := range problemsOf(r, d) {
			kinds, keys[p.Key] = append(kinds, p.Kind), true
		}
		if got := strings.Join(kinds, " "); got != c.kinds || len(keys) != len(kinds) {
			t.Errorf("%+v, %+v: %q with the keys %v, want %q", r, d, got, keys, c.kinds)
		}
	}
}
