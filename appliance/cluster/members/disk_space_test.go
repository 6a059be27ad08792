package members

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

// TestQuotaIsReachedAndRecovers fills the database with old revisions until it refuses, and waits
// until it takes changes again by itself.
func TestQuotaIsReachedAndRecovers(t *testing.T) {
	t.Parallel()
	o := nodeOptions(t, "n")
	o.quota = 4 << 20
	db := openNode(t, o)
	blob := strings.Repeat("x", 256<<10)
	write := func() error {
		op, err := store.PutOp(store.ReservationKeys+"3abc", blob)
		must(t, err)
		_, err = db.KV.Commit(t.Context(), nil, op)
		return err
	}
	var err error
	for started := time.Now(); err == nil && time.Since(started) < etcdtest.WaitLimit; err = write() {
		time.Sleep(5 * time.Millisecond) // etcd updates its size only every backendInterval
	}
	wantErr(t, err, store.ErrFull)
	started := time.Now()
	for errors.Is(err, store.ErrFull) && time.Since(started) < etcdtest.WaitLimit {
		time.Sleep(100 * time.Millisecond)
		err = write()
	}
	must(t, err)
	t.Logf("recovered after %v", time.Since(started))
}

// On a nearly full disk additions by users are refused, essential writes succeed, and everything
// works again when there is room.
func TestDiskFills(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("needs root to mount a small file system")
	}
	o := nodeOptions(t, "n")
	if err := unix.Mount("lunar-test", o.Dir, "tmpfs", 0, "size=64m"); err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(o.Dir, 0); err != nil {
			t.Error(err)
		}
	})
	db := openNode(t, o)
	v, err := db.catalog.AddVolume(t.Context(), records.Volume{Name: "V", WWID: "w"})
	must(t, err)
	eventually.True(t, "the reserve", func() bool {
		info, err := os.Stat(filepath.Join(o.Dir, "reserve"))
		return err == nil && info.Size() > 0
	})
	ballast := filepath.Join(o.Dir, "ballast")
	var st unix.Statfs_t
	must(t, unix.Statfs(o.Dir, &st))
	must(t, os.WriteFile(ballast, make([]byte, int(st.Bavail)*int(st.Bsize)-8<<20), 0o600))
	eventually.True(t, "a refused write", func() bool {
		return errors.Is(db.catalog.Append(context.Background(), records.Event{Text: "x"}), store.ErrFull)
	})
	_, err = db.catalog.AddVolume(t.Context(), records.Volume{Name: "W", WWID: "w2"})
	wantErr(t, err, store.ErrFull)
	_, err = db.catalog.UpdateVolume(t.Context(), v.ID, raiseEpoch)
	must(t, err)
	must(t, os.Remove(ballast))
	eventually.True(t, "an accepted write", func() bool {
		return db.catalog.Append(context.Background(), records.Event{Text: "x"}) == nil
	})
}
