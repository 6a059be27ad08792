package backup

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/retention"
	"lunar/internal/seeds"
)

// simulateRace lets two clusters race for a folder in which an interrupted prune has left garbage. Both then delete
// files before they begin a point, which TestMisbehavingDestination rarely reaches.
func simulateRace(t *testing.T, seed uint64) (raced bool, err error) {
	warmUpCompression(t)
	m := newSimulation(t, seed, noMutant)
	m.tame = true
	m.encrypting = nil
	m.keep = retention.Policy{Last: 1}
	synctest.Test(t, func(t *testing.T) {
		m.ctx = t.Context()
		for n := 0; n < simCommands && !raced; n++ {
			time.Sleep(25 * time.Minute)
			c := m.cluster
			c.change()
			f := &simFaults{random: m.random, dies: 30 + m.random.IntN(40)}
			raced = m.execute(c, m.begin(c, f, api.RunBackup{Series: "main"})) == nil && f.dead()
		}
		if raced {
			m.view = m.look()
			other := m.cluster.clone()
			time.Sleep(time.Minute)
			other.change()
			m.race(m.cluster, other)
		}
	})
	return raced, m.failure
}

func TestRacingClusters(t *testing.T) {
	races := 0
	for _, seed := range seeds.List(t, 60) {
		raced, err := simulateRace(t, seed)
		if err != nil {
			t.Errorf("LUNAR_SEED=%d: %v", seed, err)
		}
		if raced {
			races++
		}
	}
	if races == 0 {
		t.Error("no seed has interrupted a prune")
	}
}

// A rival's late upload replaces the catalog that has committed the point. The run must not report that point.
func TestReplacedCommitFailsTheRun(t *testing.T) {
	m := newSimulation(t, uint64(likeRclone), noMutant)
	catalog := func(number int) destination.Entry {
		return destination.Entry{Name: fmt.Sprintf("V-%s/catalog-%010d.json", simVolumeID, number)}
	}
	const begun, committed = 1, 2
	f := &simFaults{pause: func() {
		if files := m.disk.files; files[catalog(committed)] != nil && files[catalog(begun)] != nil {
			files[catalog(committed)] = files[catalog(begun)]
		}
	}}
	err := m.execute(m.cluster, m.begin(m.cluster, f, api.RunBackup{Series: "main"}))
	apitest.WantRefusal(t, err, api.Busy, "changed or removed during the run")
}
