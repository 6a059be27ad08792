package members

import (
	"errors"
	"testing"
	"time"

	"lunar/appliance/cluster/store"
)

// A record is rewritten until its revisions add up to twice the quota, at an eighth of the quota a second.
func TestRewritesDoNotFillTheDatabase(t *testing.T) {
	t.Parallel()
	const quota, stored = 16 << 20, 64 << 10
	o := nodeOptions(t, "n")
	o.quota = quota
	db := openNode(t, o)
	var revision int64
	for range 2 * quota / stored {
		var err error
		revision, err = db.catalog.SwapReservations(t.Context(), "3abc", revision, make([]byte, stored/4*3))
		must(t, err)
		time.Sleep(8 * time.Second * stored / quota)
	}
	m, _ := db.Engine.running()
	t.Logf("the database has %d%% of its quota", m.Embed.Server.Backend().Size()*100/quota)
}

// A host gets BUSY for ErrFull, so the refused record must not be stored.
func TestFullDatabaseStoresNoRefusedRecord(t *testing.T) {
	t.Parallel()
	o := nodeOptions(t, "n")
	o.quota = 2 << 20
	db := openNode(t, o)
	for i := range 1000 {
		naa := store.NewID()
		_, err := db.catalog.SwapReservations(t.Context(), naa, 0, make([]byte, 128<<10))
		if errors.Is(err, store.ErrFull) {
			if r, err := db.catalog.LoadReservations(t.Context(), naa); err != nil || r.Revision != 0 {
				t.Fatalf("record %d has revision %d, %v", i, r.Revision, err)
			}
			return
		}
		must(t, err)
		time.Sleep(20 * time.Millisecond) // etcd updates its size only every backendInterval
	}
	t.Fatal("the quota was not reached")
}
