package migrations

import (
	"testing"

	"lunar/appliance/cluster/store"
	"lunar/appliance/service/problemkind"
)

// Released nodes store or pass on these problems, without a kind and a page.
func TestReleasedProblemsAreCompleted(t *testing.T) {
	const lessOften = "run it less often: lunarctl schedule set N --when TIMES"
	for _, c := range []struct {
		kind               *problemkind.Kind
		key, about, advice string
	}{
		{problemkind.ScheduleFailed, "schedule/N", "schedule N", "remove the cause, then: lunarctl schedule run N"},
		{problemkind.ScheduleOverrun, "schedule/N", "schedule N",
			lessOften + "; to cancel the run: lunarctl schedule pause N"},
		{problemkind.ScheduleSlow, "schedule/N", "schedule N", lessOften},
		{problemkind.ScheduleMissed, "schedule/N", "schedule N",
			"look for an outage, a wrong clock or a long run: lunarctl log; " +
				"to end this alert now: lunarctl schedule run N"},
		{problemkind.AutoGrowFailed, "auto-grow/01ab", "N", "`lunarctl volume grow N` tries again at once"},
		{problemkind.TargetClosed, "targets/login", "iqn.a", "`lunarctl target show iqn.a` shows its settings"},
		{problemkind.LUNUnavailable, "volume/N/luns", "iqn.a", "`lunarctl log --volume N` tells what happened"},
		{problemkind.VolumeCause, "volume/N/access/01ab", "N", ""},
		{problemkind.VolumeUnavailableCause, "volume/N/access/01ab", "N", ""},
		{problemkind.TargetsUnknown, "error/targets", "targets", ""},
	} {
		want := c.kind.Newf(problemkind.Subject{Name: "N", Target: "iqn.a", ID: "01ab"}, "x")
		want.Advice = c.advice // the released wording stays
		got := completedProblem(store.Object{"key": c.key, "health": string(want.Health), "advice": c.advice})
		if got.About, got.Text = c.about, "x"; got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
}
