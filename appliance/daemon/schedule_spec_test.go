package daemon

import (
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
)

func TestScheduleKeepsByAge(t *testing.T) {
	b := newScheduleNode(t)
	b.addHourly(api.ScheduleSpec{Name: "s", Task: api.TaskSnapshot, Keep: "1 day"}, "Volume1")
	for hour := 1; hour <= 3; hour++ {
		b.runAt(hour, "s", api.RunOK, "took")
	}
	b.wantCopies("disk.img@1 disk.img@2 disk.img@3")
	s, err := b.client.ChangeSchedule(t.Context(), "s", api.ChangeSchedule{Keep: new("within 1h")})
	if err != nil || s.Keeps != "every copy of the last hour" {
		t.Fatalf("%+v, %v", s, err)
	}
	b.runAt(4, "s", api.RunOK, "deleted 2")
}

func TestScheduleAsksForAZone(t *testing.T) {
	b := newScheduleNode(t)
	r := api.ScheduleSpec{Name: "c", Task: api.TaskCheck, Sources: []string{"Volume1"}, When: "02:30"}
	t.Setenv("TZ", "JST-9")
	_, err := b.client.CreateSchedule(t.Context(), r)
	apitest.WantRefusal(t, err, api.Invalid, "--zone")
	t.Setenv("TZ", ":Asia/Tokyo")
	if s, err := b.client.CreateSchedule(t.Context(), r); err != nil || s.Zone != "Asia/Tokyo" {
		t.Fatalf("%+v, %v", s, err)
	}
}

// A line of release 5f3984c keeps its days through other changes, until it is given again.
func TestScheduleChangesToCronRules(t *testing.T) {
	b, ctx, line := newScheduleNode(t), t.Context(), "0 3 1-7 * */7"
	b.addHourly(api.ScheduleSpec{Name: "s", Task: api.TaskSnapshot, Keep: "1"}, "Volume1")
	_, err := b.daemon.db.ScheduleStore().Update(ctx, "s", func(s *records.Schedule) error {
		s.When = line
		return nil
	})
	must(t, err)
	s, err := b.client.ChangeSchedule(ctx, "s", api.ChangeSchedule{Keep: new("2")})
	if err != nil || s.Next.Format("1/2") != "1/5" || len(s.Warnings) != 1 {
		t.Fatalf("%+v, %v", s, err)
	}
	s, err = b.client.ChangeSchedule(ctx, "s", api.ChangeSchedule{When: &line})
	if err != nil || s.Next.Format("1/2") != "2/1" || len(s.Warnings) != 0 {
		t.Fatalf("%+v, %v", s, err)
	}
	b.setHour(27*24 + 3)
	if s = b.await("s", "it runs", func(s api.Schedule) bool { return s.Last != nil }); s.Last.Missed != 0 {
		t.Fatalf("%+v", s.Last)
	}
}

// The words of an age are counts in a schedule of release 5f3984c, until they are given again.
func TestScheduleKeepsItsStoredCounts(t *testing.T) {
	b, ctx, keep, to := newScheduleNode(t), t.Context(), "2 days", t.TempDir()
	for _, r := range []api.ScheduleSpec{
		{Name: "s", Task: api.TaskSnapshot, Keep: "1 day"}, {Name: "b", Task: api.TaskBackup, Keep: "1 day", To: to},
	} {
		b.addHourly(r, "Volume1")
		b.addHourly(r, "Volume1")
		_, err := b.daemon.db.ScheduleStore().Update(ctx, r.Name, func(s *records.Schedule) error {
			s.Keep = keep
			return nil
		})
		must(t, err)
		must(t, b.daemon.migrateDatabase(ctx))
		for range 3 {
			_, err = b.runAsScheduled(r.Name)
			must(t, err)
		}
		s, err := b.client.ChangeSchedule(ctx, r.Name, api.ChangeSchedule{NoHooks: new(true)})
		if err != nil || s.Keep != "2 daily" || strings.Contains(s.Keeps, "every copy") {
			t.Errorf("%+v, %v", s, err)
		}
		s, err = b.client.ChangeSchedule(ctx, r.Name, api.ChangeSchedule{Keep: &keep})
		if err != nil || s.Keep != "within 2d, 2 daily" || len(s.Warnings) != 0 {
			t.Errorf("%+v, %v", s, err)
		}
		if r.To == "" {
			b.wantCopies("disk.img@3")
		}
	}
	// Points have the real time, so midnight may lie between two of them.
	if points, err := b.client.BackupPoints(ctx, to, "", ""); err != nil || len(points) > 2 {
		t.Fatalf("%+v, %v", points, err)
	}
}
