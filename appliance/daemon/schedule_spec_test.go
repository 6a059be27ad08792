package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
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
