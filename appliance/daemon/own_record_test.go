package daemon

import (
	"testing"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
)

// selectWriteCache sends a MODE SELECT (6) of the caching page, and repeats it after a unit attention
// if patient.
func selectWriteCache(t *testing.T, s *load.Session, on, patient bool) error {
	t.Helper()
	const unitAttention = 0x06
	page := []byte{4: 0x08, 5: 0x12, 23: 0}
	if on {
		page[6] = 0x04
	}
	answer, err := s.Do([]byte{0x15, 0x10, 4: byte(len(page)), 5: 0}, page, 0)
	must(t, err)
	if patient && answer.Key() == unitAttention {
		return selectWriteCache(t, s, on, false)
	}
	return answer.Err()
}

// The database's watch may bring a node its own record before the answer to the write. The unit
// attention is for the other initiators only.
func TestModeSelectIsNoNewsToItsSender(t *testing.T) {
	b := newTestNode(t)
	device := b.disk()
	b.start()
	b.exportImage(device)
	s, err := load.Login(t.Context(), b.portal(), iqn, initiatorName, 1, time.Minute)
	must(t, err)
	defer s.Close()
	const changes = 500
	for i := range changes {
		if err := selectWriteCache(t, s, i%2 == 0, i == 0); err != nil {
			t.Fatalf("after %d changes: %v", i, err)
		}
	}
}

// A change fails if a node does not acknowledge it in time, but its record is stored by then.
func TestStoredRecordTakesEffectAfterItsCommandFailed(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 1)
	c.exportImage(t)
	ctx, b := t.Context(), c.all[0]
	target, err := b.daemon.db.Target(ctx, iqn)
	must(t, err)
	database, silentNode := b.daemon.db.KV.Etcd, store.ServingKeys+target.LUNs[0].NAA+"/n2"
	_, err = database.Put(ctx, silentNode, "0")
	must(t, err)
	s, err := load.Login(ctx, b.portal(), iqn, initiatorName, 1, time.Minute)
	must(t, err)
	defer s.Close()
	if selectWriteCache(t, s, false, true) == nil {
		t.Fatal("the change has succeeded without the other node")
	}
	_, err = database.Delete(ctx, silentNode)
	must(t, err)
	eventually.True(t, "a repetition succeeds", func() bool { return selectWriteCache(t, s, false, true) == nil })
	must(t, selectWriteCache(t, s, true, true))
}
