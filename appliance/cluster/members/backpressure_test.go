package members

import (
	"errors"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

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
	o.backpressureTime = 2 * time.Second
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
	time.Sleep(2 * o.backpressureTime)
	if !db.Engine.backpressure.Load() {
		t.Error("backpressure has ended although a reader pins the freed pages")
	}
	endRead()
	eventually.True(t, "an accepted record", rewrite)
}

// Live data above the threshold must not block the preemptions of a host cluster forever.
func TestBackpressureEndsAboveLiveData(t *testing.T) {
	t.Parallel()
	o := nodeOptions(t, "n")
	o.backpressureSize = 512 << 10
	o.backpressureTime = time.Second
	db := openNode(t, o)
	_, err := db.catalog.SwapReservations(t.Context(), "3abc", 0, make([]byte, o.backpressureSize))
	must(t, err)
	eventually.True(t, "backpressure", func() bool {
		_, err := db.catalog.SwapReservations(t.Context(), "3abc", 0, nil)
		return errors.Is(err, store.ErrFull)
	})
	eventually.True(t, "an accepted record", func() bool {
		_, err := db.catalog.SwapReservations(t.Context(), "3def", 0, []byte("x"))
		return err == nil
	})
}

func TestBackpressureBeginsEarlierOnSmallDisk(t *testing.T) {
	if unix.Geteuid() != 0 {
		t.Skip("needs root to mount a small file system")
	}
	for size, limit := range map[string]int64{"256m": 128 << 20, "1600m": 200 << 20, "8g": store.BackpressureSize} {
		o := Options{Dir: t.TempDir()}
		must(t, unix.Mount("tmpfs", o.Dir, "tmpfs", 0, "size="+size))
		if o.needsBackpressure(limit, 0) || !o.needsBackpressure(limit+1, 0) {
			t.Errorf("on a disk of %s, backpressure does not begin at %d MiB", size, limit>>20)
		}
		must(t, unix.Unmount(o.Dir, 0))
	}
}

func TestBackpressureForcesCompactionWithoutGrowth(t *testing.T) {
	for used, want := range map[int64]bool{store.BackpressureSize: false, store.BackpressureSize + 1: true} {
		c := sizeCompactor{baseline: used}
		if got := c.isDue(used, quotaBytes, new(Options).needsBackpressure(used, 0)); got != want {
			t.Errorf("with %d bytes in use, a compaction is due: %v", used, got)
		}
	}
}
