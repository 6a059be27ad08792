package members

import (
	"errors"
	"sync"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

// An open read transaction, such as that of a slow `cluster save`, keeps every compaction from freeing space. Rewrites
// of a record are then refused below the quota, other writes continue, and the refusal ends by itself.
func TestBackpressureWhileCompactionFreesNothing(t *testing.T) {
	t.Parallel()
	o := nodeOptions(t, "n")
	o.quota = 64 << 20
	o.backpressureSize = 2 << 20 // less than the growth between two compactions
	db := openNode(t, o)
	m, _ := db.Engine.running()
	backend := m.Embed.Server.Backend()
	endRead := sync.OnceFunc(backend.ConcurrentReadTx().RUnlock)
	defer endRead()
	var revision int64
	rewrite := func() (stored bool) {
		if backend.Size() > o.quota/2 {
			t.Fatalf("the database has grown to %d bytes", backend.Size())
		}
		next, err := db.catalog.SwapReservations(t.Context(), "3abc", revision, make([]byte, 48<<10))
		if errors.Is(err, store.ErrFull) {
			return false
		}
		must(t, err) // a conflict would mean that a refused record was stored
		revision = next
		return true
	}
	for rewrite() {
		time.Sleep(40 * time.Millisecond)
	}
	t.Logf("refused at %d KiB", backend.Size()>>10)
	must(t, db.catalog.Append(t.Context(), records.Event{Text: "x"}))
	endRead()
	eventually.True(t, "an accepted record", rewrite)
}

func TestBackpressureForcesCompactionWithoutGrowth(t *testing.T) {
	for used, want := range map[int64]bool{store.BackpressureSize: false, store.BackpressureSize + 1: true} {
		c := sizeCompactor{baseline: used}
		if got := c.isDue(used, &Options{quota: quotaBytes}); got != want {
			t.Errorf("with %d bytes in use, a compaction is due: %v", used, got)
		}
	}
}
