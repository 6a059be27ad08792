package daemon

import (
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

// A line of the last release keeps its days through other changes, until it is given again.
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
