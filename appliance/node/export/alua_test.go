package export

import (
	"fmt"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/datapath/volume"
	"lunar/iscsi/scsi"
)

// A node that loses both its path and the coordinator refuses no command during the election. It
// sends initiators to other nodes only if there is no coordinator for long.
func TestMomentWithoutCoordinator(t *testing.T) {
	v, start := &volumes.Volume{}, time.Now()
	for _, step := range []struct {
		state  api.State
		cutOff bool
		after  time.Duration
		want   scsi.AccessState
	}{
		{api.Direct, false, 0, scsi.ActiveOptimized},
		{api.StateAbsent, false, time.Second, scsi.ActiveNonOptimized},
		{api.StateAbsent, false, 5 * time.Second, scsi.ActiveNonOptimized},
		{api.Redirected, false, 6 * time.Second, scsi.ActiveNonOptimized},
		{api.StateAbsent, false, 14 * time.Second, scsi.ActiveNonOptimized},
		{api.StateAbsent, false, 24 * time.Second, scsi.Unavailable},
		{api.Direct, false, 25 * time.Second, scsi.ActiveOptimized},
		{api.Paused, false, 26 * time.Second, scsi.ActiveOptimized},
		{api.Paused, true, 27 * time.Second, scsi.ActiveOptimized},
		{api.Paused, true, 27*time.Second + lease.AwayLimit, scsi.Unavailable},
		{api.Direct, false, 28 * time.Second, scsi.ActiveOptimized},
	} {
		if got := accessStateOf(v, step.state, step.cutOff, start.Add(step.after)); got != step.want {
			t.Errorf("%s after %v: access state %X, want %X", step.state, step.after, got, step.want)
		}
	}
}

func TestHostsWithoutMultipathWaitForALimitedTime(t *testing.T) {
	v, start := &volumes.Volume{}, time.Now()
	for _, step := range []struct {
		cutOff      bool
		after, want time.Duration
	}{
		{true, 0, time.Minute},
		{true, time.Minute - time.Second, time.Minute},
		{true, time.Minute, 0},
		{false, time.Minute + time.Second, time.Minute},
		{true, 2 * time.Minute, time.Minute},
	} {
		now := start.Add(step.after)
		accessStateOf(v, api.Paused, step.cutOff, now)
		if got := singlePathHoldOf(v, time.Minute, now); got != step.want {
			t.Errorf("after %v: hold %v, want %v", step.after, got, step.want)
		}
	}
}

func TestAccessStatesVisitOnlyAffectedUnits(t *testing.T) {
	tbl := NewTable(TableDeps{Membership: &lease.Manager{}, Volumes: &volumes.Table{}})
	defer tbl.Close()
	add := func(volumeID, path string) {
		tbl.addUnit(unitKey{volumeID, path}, &Unit{lu: &scsi.LogicalUnit{}, naa: path})
	}
	states := map[string]volumeAccess{"a": {}, "b": {}}
	isolated := false
	for _, step := range []struct {
		name   string
		change func()
		want   int
	}{
		{"first units", func() { add("a", "1"); add("a", "2"); add("b", "3") }, 3},
		{"new unit", func() { add("a", "4") }, 1},
		{"redirected", func() { states["a"] = volumeAccess{state: scsi.ActiveNonOptimized} }, 3},
		{"detaching", func() { delete(states, "b") }, 1},
		{"attached", func() { states["b"] = volumeAccess{} }, 1},
		{"hold", func() { states["b"] = volumeAccess{singlePathHold: time.Second} }, 1},
		{"moved", func() { tbl.units.put(unitKey{"b", "4"}, tbl.unitByNAA("4")) }, 1},
		{"isolated", func() { isolated = true }, 4},
		{"closed", func() { tbl.units.remove(tbl.unitByNAA("4")) }, 0},
		{"site rules", func() { tbl.siteRules.Store(&[]SiteRule{{}}) }, 3},
	} {
		step.change()
		for _, want := range []int{step.want, 0} {
			if got := len(tbl.unitsToUpdate(states, isolated, portGroupCache{})); got != want {
				t.Errorf("%s: %d units are visited, want %d", step.name, got, want)
			}
		}
	}
}

func TestAccessStateAllocatesNothingPerUnit(t *testing.T) {
	tbl := NewTable(TableDeps{Membership: &lease.Manager{}, Volumes: &volumes.Table{}})
	defer tbl.Close()
	u := &Unit{lu: &scsi.LogicalUnit{}}
	cache := portGroupCache{}
	allocations := testing.AllocsPerRun(100, func() {
		for _, state := range []scsi.AccessState{scsi.Unavailable, scsi.ActiveOptimized} {
			if err := tbl.setUnitState(unitKey{"a", "1"}, u, volumeAccess{state: state}, cache); err != nil {
				t.Fatal(err)
			}
		}
	})
	if allocations > 0 {
		t.Errorf("%v allocations for two changes of state", allocations)
	}
}

// sizeOnlyBackend reports only its size and space.
type sizeOnlyBackend struct{ scsi.Backend }

func (sizeOnlyBackend) Size() int64               { return 1 << 40 }
func (sizeOnlyBackend) Space() (used, free int64) { return 1 << 30, 1 << 41 }

// BenchmarkPoll measures one poll of 1,000 targets with one LUN each.
func BenchmarkPoll(b *testing.B) {
	tbl := NewTable(TableDeps{Membership: &lease.Manager{}, Volumes: &volumes.Table{}})
	defer tbl.Close()
	for i := range 1000 {
		name := fmt.Sprintf("iqn.2026-01.io.lunar:%d", i)
		lu, err := scsi.NewLogicalUnit(sizeOnlyBackend{}, scsi.UnitOptions{NAA: []byte("\x30lunar01"), Serial: "1", Thin: true})
		if err != nil {
			b.Fatal(err)
		}
		u := &Unit{lu: lu, image: volume.NewMovableUnit(&volume.Image{})}
		tbl.units.put(unitKey{path: name}, u)
		tbl.targets[name] = &exportedTarget{name: name, scsi: scsi.NewTarget(name, scsi.TargetOptions{}), luns: map[uint16]*mappedLUN{0: {unit: u}}}
	}
	b.ReportAllocs()
	for b.Loop() {
		tbl.CheckUnits()
		tbl.UpdateAccessStates()
	}
}
