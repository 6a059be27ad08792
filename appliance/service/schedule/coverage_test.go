package schedule

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

var agesStart = time.Date(2026, 1, 5, 2, 30, 0, 0, time.UTC) // a Monday

// agedSchedule is a nightly backup with its stored ages.
type agedSchedule struct {
	records.Schedule
	ages records.BackupAges
}

func newAgedSchedule() *agedSchedule {
	return &agedSchedule{Schedule: records.Schedule{Name: "n", When: "02:30", Zone: "UTC", Cursor: agesStart}}
}

func nightOf(days int) time.Time { return agesStart.AddDate(0, 0, days) }

func pointOfNight(days int, paths ...string) api.BackupPoint {
	p := api.BackupPoint{Taken: nightOf(days)}
	for _, path := range paths {
		p.Images = append(p.Images, api.BackupFile{Image: "V/" + path})
	}
	return p
}

// run records a run that has found those images, and left those points.
func (s *agedSchedule) run(days int, paths []string, points ...api.BackupPoint) {
	t := ageTableOf(&s.Schedule, &s.ages)
	if t.setImages(paths, nightOf(days).Unix()); len(points) > 0 {
		t.observe(points)
		t.seen = nightOf(days).Unix()
	}
	s.ages, s.Cursor = t.record(), nightOf(days)
}

// want checks the images that are named a second after the run of that night is due.
func (s *agedSchedule) want(t *testing.T, days int, paths []string, want string) {
	t.Helper()
	var got string
	table := ageTableOf(&s.Schedule, &s.ages)
	for _, p := range overdueProblems(&s.Schedule, table, "V", paths, nightOf(days).Add(time.Second)) {
		_, got, _ = strings.Cut(p.Text, ": ")
	}
	if got != want {
		t.Errorf("night %d: %q, want %q", days, got, want)
	}
}

func TestBoundOfABackupsAge(t *testing.T) {
	for when, want := range map[string]time.Duration{
		"every 15m": 75 * time.Minute, "30 * * * *": 2 * time.Hour, "02:30": 2 * day, "mon 02:30": 9 * day,
	} {
		c, err := parseCalendar(when, "UTC")
		must(0, err)
		for _, skew := range []time.Duration{-5 * time.Second, 0, time.Minute} {
			if got := c.overdueAt(agesStart.Add(skew)).Sub(agesStart); got != want {
				t.Errorf("%s: %v, want %v", when, got, want)
			}
		}
	}
}

func TestOldBackupsAreNamed(t *testing.T) {
	s, all := newAgedSchedule(), []string{"a", "b", "new"}
	s.want(t, 1, all, "")
	s.want(t, 2, all[:1], "V/a (none)") // it has never run

	points := []api.BackupPoint{pointOfNight(0, "a", "b")}
	s.run(0, all[:2], points...)
	points = append(points, pointOfNight(1, "a"))
	s.run(1, all[:2], points...)
	s.want(t, 1, all, "")
	s.want(t, 2, all, "V/b (2026-01-05 02:30 UTC)")
	points = append(points, pointOfNight(2, "a"))
	s.run(2, all, points...)
	s.want(t, 3, all, "V/b (2026-01-05 02:30 UTC), V/new (none)")

	points[2].Images[0].Damaged = true
	s.run(2, all, points...)
	s.want(t, 3, all[:1], "V/a (2026-01-06 02:30 UTC)")
	s.run(2, all, points[2])
	s.want(t, 2, all[:2], "V/a (none), V/b (none)")

	s.LastOK = nightOf(5) // on a node of an older release
	s.want(t, 6, all, "")
	s.run(6, all)
	s.want(t, 7, all[:1], "V/a (2026-01-10 02:30 UTC)")
}

func TestAgesOfManyImagesAreBounded(t *testing.T) {
	var paths []string
	var points []api.BackupPoint
	for i := range records.MaxAgedImages + 100 {
		paths = append(paths, fmt.Sprint("image", i))
		points = append(points, pointOfNight(0, paths[i]))
		points[i].Taken = agesStart.Add(-time.Duration(i) * time.Second)
	}
	s := newAgedSchedule()
	s.run(0, paths, points...)
	_, err := store.PutOp("ages", s.ages)
	must(0, err)
	s.run(0, paths[:10000], pointOfNight(0, paths...))
	s.want(t, 1, paths[:10000], "")
	got := overdueProblems(&s.Schedule, ageTableOf(&s.Schedule, &s.ages), "V", paths[:10000], nightOf(3))
	if len(got) != 1 || len(got[0].Text) > 300 || !strings.HasSuffix(got[0].Text, "and 9995 more") {
		t.Errorf("%+v", got)
	}
}

func FuzzBackupAges(f *testing.F) {
	f.Add([]byte(`{"listed":1767580200,"seen":1,"groups":[{"t":1767580200,"ok":true,"i":[1,2]}]}`))
	f.Add(fmt.Appendf(nil, `{"groups":[{"t":-9223372036854775808,"i":[%d]}]}`, imageKey("a")))
	f.Fuzz(func(t *testing.T, stored []byte) {
		s := newAgedSchedule()
		if json.Unmarshal(stored, &s.ages) != nil {
			return
		}
		overdueProblems(&s.Schedule, ageTableOf(&s.Schedule, &s.ages), "V", []string{"a"}, agesStart)
		s.run(0, []string{"a"}, pointOfNight(0, "a"))
		s.want(t, 1, []string{"a"}, "")
	})
}
