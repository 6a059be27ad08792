package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/schedule"
	"lunar/internal/eventually"
)

// scheduleNode is a node with a volume, whose schedules follow the test's clock.
type scheduleNode struct {
	*testNode
	dir string
}

var scheduleStart = time.Date(2026, 1, 5, 0, 0, 0, 0, time.UTC)

func newScheduleNode(t *testing.T) scheduleNode {
	dir := t.TempDir()
	b := scheduleNode{newTestNode(t), dir}
	t.Setenv(schedule.ClockVariable, filepath.Join(dir, "clock"))
	b.setHour(0)
	b.start()
	b.exportImage(b.disk())
	return b
}

func (b scheduleNode) setHour(hour int) {
	now := scheduleStart.Add(time.Duration(hour) * time.Hour).Format(time.RFC3339)
	must(b.t, os.WriteFile(b.dir+"/new", []byte(now), 0o600))
	must(b.t, os.Rename(b.dir+"/new", b.dir+"/clock"))
}

func (b scheduleNode) addHourly(r api.ScheduleSpec, sources ...string) {
	b.t.Helper()
	r.When, r.Zone, r.Sources = "hourly", "UTC", sources
	_, err := b.client.CreateSchedule(b.t.Context(), r)
	must(b.t, err)
}

func (b scheduleNode) await(name, what string, done func(api.Schedule) bool) (s api.Schedule) {
	b.t.Helper()
	eventually.True(b.t, name+": "+what, func() bool {
		s, _ = b.client.Schedule(b.t.Context(), name)
		return done(s)
	})
	return s
}

// runAt sets the clock, and checks how the run of that hour ends.
func (b scheduleNode) runAt(hour int, name, result, text string) {
	b.t.Helper()
	b.setHour(hour)
	s := b.await(name, fmt.Sprint("the run of hour ", hour), func(s api.Schedule) bool {
		return s.Last != nil && s.Last.Started.Sub(scheduleStart) == time.Duration(hour)*time.Hour
	})
	if s.Last.Result != result || !strings.Contains(s.Last.Text, text) || s.Next.Sub(s.Last.Started) != time.Hour {
		b.t.Fatalf("%s: %+v, next at %v; want %s: %s", name, s.Last, s.Next, result, text)
	}
}

// runAsScheduled is RunSchedule for a run that counts as if its time had come.
func (b *testNode) runAsScheduled(name string) (api.ScheduleRun, error) {
	b.t.Helper()
	ctx := b.t.Context()
	begun, err := b.daemon.db.ScheduleStore().Update(ctx, name, func(s *records.Schedule) error {
		at := s.Cursor
		if !s.Last.Started.Before(at) {
			at = s.Last.Started.Add(time.Second)
		}
		s.Current = records.ScheduleRun{Number: s.Last.Number + 1, Due: at, Started: at, NumberFloor: s.ReservedNumber}
		return nil
	})
	must(b.t, err)
	last := scheduleNode{testNode: b}.await(name, "the run ends", func(s api.Schedule) bool {
		return s.Last != nil && s.Last.Number == begun.Current.Number
	}).Last
	if last.Result == api.RunFailed {
		return *last, api.Errorf(api.Failed, "%s", last.Text)
	}
	return *last, nil
}

// awaitAlert waits until the status has that problem with a schedule, or none if text is empty.
func (b scheduleNode) awaitAlert(text string) {
	b.t.Helper()
	eventually.True(b.t, "alert "+text, func() bool {
		status, err := b.client.Status(b.t.Context())
		return err == nil && (text != "") == slices.ContainsFunc(status.Problems, func(p api.Problem) bool {
			return strings.HasPrefix(p.About, "schedule ") && strings.Contains(p.Text, text)
		})
	})
}

// wantCopies checks the volume's snapshots, each given as PATH@NUMBER.
func (b scheduleNode) wantCopies(want string) []api.Snapshot {
	b.t.Helper()
	all, err := b.client.Snapshots(b.t.Context(), "Volume1")
	must(b.t, err)
	var got []string
	for _, s := range all {
		got = append(got, s.Path+"@"+strings.Split(s.Name, "-")[2])
	}
	if slices.Sort(got); strings.Join(got, " ") != want {
		b.t.Fatalf("%v, want %s", got, want)
	}
	return all
}

func TestScheduledSnapshots(t *testing.T) {
	b, ctx := newScheduleNode(t), t.Context()
	for _, path := range []string{"vm/a", "vm2", "b"} {
		_, err := b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/" + path, Size: 1 << 20})
		must(t, err)
	}
	for range 2 {
		b.addHourly(api.ScheduleSpec{Name: "s", Task: api.TaskSnapshot, Keep: "1"}, "Volume1/vm/", "Volume1/b")
	}
	b.refusedSchedules()
	b.runAt(1, "s", api.RunOK, "took s-20260105T010000Z-1-")
	lun, err := b.client.Map(ctx, iqn, api.Map{Image: b.wantCopies("b@1 vm/a@1")[0].FullName()})
	must(t, err)

	must(t, b.client.DeleteImage(ctx, "Volume1/b", true))
	b.runAt(2, "s", api.RunWarning, "kept 1 in use")
	b.awaitAlert("no image at Volume1/b")
	b.wantCopies("b@1 vm/a@1 vm/a@2")
	must(t, b.client.Unmap(ctx, iqn, lun.Number))
	_, err = b.client.ChangeSchedule(ctx, "s", api.ChangeSchedule{Sources: []string{"Volume1/vm"}})
	must(t, err)

	b.stop()
	b.setHour(50)
	b.start()
	b.runAt(50, "s", api.RunOK, "last copies")
	b.awaitAlert("47 runs since 2026-01-05 03:00 UTC were missed")
	b.wantCopies("b@1 vm/a@3")

	b.setHour(4)
	b.await("s", "it follows the clock back", func(s api.Schedule) bool { return s.Next.Sub(scheduleStart) == 5*time.Hour })
	b.runAt(5, "s", api.RunOK, "deleted 1")
	b.awaitAlert("")
	_, err = b.client.RunSchedule(ctx, "s")
	must(t, err)

	must(t, b.client.DeleteImage(ctx, "Volume1/vm/a", true))
	_, err = b.client.RunSchedule(ctx, "s")
	apitest.WantRefusal(t, err, api.Failed, "no image at Volume1/vm")
	b.awaitAlert("failed")
	must(t, b.client.DeleteSchedule(ctx, "s"))
	b.awaitAlert("")
	b.wantCopies("b@1 vm/a@4 vm/a@5")
}

func (b scheduleNode) refusedSchedules() {
	for text, spoil := range map[string]func(*api.ScheduleSpec){
		"different schedule":  func(r *api.ScheduleSpec) { r.Name = "s" },
		"valid schedule name": func(r *api.ScheduleSpec) { r.Name = "a/b" },
		"not a task":          func(r *api.ScheduleSpec) { r.Task = "scrub" },
		"needs a destination": func(r *api.ScheduleSpec) { r.Task = api.TaskBackup },
		"whole volume":        func(r *api.ScheduleSpec) { r.Task, r.Keep = api.TaskTrim, "" },
		"not a count":         func(r *api.ScheduleSpec) { r.Keep = "0 daily" },
		"not understood":      func(r *api.ScheduleSpec) { r.When = "often" },
		"not a time zone":     func(r *api.ScheduleSpec) { r.Zone = "Berlin" },
		"no node":             func(r *api.ScheduleSpec) { r.Node = "n9" },
		"no image at":         func(r *api.ScheduleSpec) { r.Sources[0] = "Volume1/v" },
		"different volumes":   func(r *api.ScheduleSpec) { r.Sources = append(r.Sources, "Volume2") },
	} {
		r := api.ScheduleSpec{Name: "new", Task: api.TaskSnapshot, Sources: []string{"Volume1/b"}, When: "daily", Keep: "3"}
		spoil(&r)
		if _, err := b.client.CreateSchedule(b.t.Context(), r); err == nil || !strings.Contains(err.Error(), text) {
			b.t.Errorf("%v, want %q", err, text)
		}
	}
}

// All kinds of task are due at one moment. Then one cannot keep up, and one loses its destination.
func TestSchedulesAtOneMoment(t *testing.T) {
	b, ctx := newScheduleNode(t), t.Context()
	must(t, os.Mkdir(b.dir+"/to", 0o700))
	_, err := b.client.SetHook(ctx, api.Hook{Image: "Volume1/disk.img", LimitNS: int64(3 * time.Minute),
		Before: "cd " + b.dir + "; printf '(' >>hooks; sleep 0.3; while test -e slow; do sleep 0.1; done",
		After:  "printf ')' >>" + b.dir + "/hooks"})
	must(t, err)
	wantHooks := func(n int) {
		t.Helper()
		if got, _ := os.ReadFile(b.dir + "/hooks"); string(got) != strings.Repeat("()", n) {
			t.Fatalf("the hooks ran as %s, want %d in turn", got, n)
		}
	}
	all := []api.ScheduleSpec{
		{Name: "a", Task: api.TaskSnapshot, Keep: "all"}, {Name: "b", Task: api.TaskBackup, Keep: "1", To: b.dir + "/to"},
		{Name: "c", Task: api.TaskSnapshot, Keep: "1"}, {Name: "d", Task: api.TaskRepair}, {Name: "e", Task: api.TaskTrim},
	}
	for _, r := range all {
		b.addHourly(r, "Volume1")
	}
	pause := func(name string, on bool) {
		_, err := b.client.ChangeSchedule(ctx, name, api.ChangeSchedule{Paused: &on})
		must(t, err)
	}
	for i, text := range []string{"took", "wrote", "took", "no damage", "trimmed"} {
		b.runAt(1, all[i].Name, api.RunOK, text)
		pause(all[i].Name, i > 0)
	}
	wantHooks(3)

	must(t, os.WriteFile(b.dir+"/slow", nil, 0o600))
	b.setHour(2)
	b.await("a", "it runs", func(s api.Schedule) bool { return s.State == api.ScheduleRunning })
	b.setHour(6)
	b.awaitAlert("cannot keep up")
	must(t, os.Remove(b.dir+"/slow"))
	b.runAt(6, "a", api.RunOK, "Z-3-")
	b.awaitAlert("3 runs since")
	wantHooks(5)

	// Number 3 stays reserved, although the volume no longer shows it.
	newest := b.await("a", "it has a result", func(s api.Schedule) bool { return s.Last != nil }).Last.Text
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@"+strings.TrimPrefix(newest, "took "), true))
	if run, err := b.client.RunSchedule(ctx, "a"); err != nil || !strings.Contains(run.Text, "Z-4-") {
		t.Fatalf("%+v, %v; want snapshot number 4", run, err)
	}

	pause("a", true)
	pause("b", false)
	b.runAt(7, "b", api.RunOK, "deleted 1")
	b.awaitAlert("")
	must(t, os.RemoveAll(b.dir+"/to"))
	b.runAt(8, "b", api.RunFailed, b.dir+"/to")
	b.awaitAlert("volume Volume1: the backup of 2026-01-05 08:00 UTC failed on node " + b.config.Node.Name)
}

func TestManualRunsExpireNothing(t *testing.T) {
	b, ctx, to := newScheduleNode(t), t.Context(), t.TempDir()
	count := func(pattern string) int { files, _ := filepath.Glob(to + pattern); return len(files) }
	copies := map[string]func() int{
		api.TaskSnapshot: func() int { all, _ := b.client.Snapshots(ctx, "Volume1"); return len(all) },
		api.TaskBackup:   func() int { all, _ := b.client.BackupPoints(ctx, to, "", ""); return len(all) },
		api.TaskDatabase: func() int { return count("/cluster_database-*/*.db") },
	}
	for _, r := range []api.ScheduleSpec{
		{Task: api.TaskSnapshot, Sources: []string{"Volume1"}},
		{Task: api.TaskBackup, Sources: []string{"Volume1"}, To: to},
		{Task: api.TaskDatabase, To: to, Unencrypted: true},
	} {
		r.Name, r.When, r.Zone = r.Task, "hourly", "UTC"
		if s, err := b.client.CreateSchedule(ctx, r); err != nil || s.Keep != "24 hourly, 7 daily, 4 weekly" {
			t.Fatalf("the default retention: %+v, %v", s, err)
		}
		must(t, errorOf(b.client.ChangeSchedule(ctx, r.Name, api.ChangeSchedule{Keep: new("2")})))
		var got []int
		for _, kind := range "rrmmrrr" {
			if kind == 'm' {
				must(t, errorOf(b.client.RunSchedule(ctx, r.Name)))
			} else {
				must(t, errorOf(b.runAsScheduled(r.Name)))
			}
			got = append(got, copies[r.Task]())
		}
		if want := []int{1, 2, 3, 4, 4, 4, 2}; !slices.Equal(got, want) {
			t.Errorf("%s: the runs have left %v copies, want %v", r.Task, got, want)
		}
	}
	if n := count("/cluster_database-*/2*"); n != 2 {
		t.Errorf("%d files remain of two saved databases", n)
	}
}
