package points

import (
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/setup"
)

func TestSchedulesTravelWithTheirPartOfTheReplica(t *testing.T) {
	g := &Group{Folder: "dr", Sources: []string{"vm"}}
	for want, s := range map[string]records.Schedule{
		"vm":           {},
		"vm/db":        {Paths: []string{"dr/vm/db", "other"}},
		"vm/old vm/db": {Paths: []string{"dr/vm/old"}, FormerPaths: []string{"dr/vm/db", "dr/vm/gone"}},
	} {
		m := &pointManifest{Setup: &setup.Description{}, Images: make([]pointImage, 1)}
		m.Images[0].Path = []byte("vm/db")
		s.Task = api.TaskBackup
		unrelated := records.Schedule{Task: api.TaskBackup, Paths: []string{"dr/other"}}
		g.adoptTasks(m, &setup.Description{Schedules: []records.Schedule{s, unrelated}})
		if got := m.Setup.Schedules; len(got) != 1 || strings.Join(got[0].Paths, " ") != want {
			t.Errorf("want %s, got %+v", want, got)
		}
	}
}

func TestCarriedScheduleYieldsOnlyToANamesakeThatCoversIt(t *testing.T) {
	schedule := func(name string, paths ...string) records.Schedule { return records.Schedule{Name: name, Paths: paths} }
	added := (&Group{ID: "0123456789abcdef"}).newSchedules(
		[]records.Schedule{schedule("a", "dr"), schedule("b", "dr")},
		[]records.Schedule{schedule("a"), schedule("b", "own")})
	if len(added) != 1 || added[0].Name != "b-01234567" {
		t.Errorf("added %+v", added)
	}
}
