package members

import (
	"cmp"
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// backpressureTTL is the lease of store.BackpressureKey in seconds. No voter deletes the key, because another voter
// may still need it.
const backpressureTTL = 5

// backpressureTime is how long compactions get to free space. The rest is live data and partly filled pages, which no
// waiting removes.
const backpressureTime = time.Minute

// needsBackpressure reports whether too many bytes are in use. retained is the part that compaction cannot free.
func (o *Options) needsBackpressure(used, retained int64) bool {
	return used > max(cmp.Or(o.backpressureSize, backpressureSizeOn(o.Dir)), retained+retained/10)
}

// backpressureSizeOn returns the threshold for a state directory. A small disk fills before the quota is reached, and
// also has to hold the log and the copies that a save or a defragmentation makes.
func backpressureSizeOn(dir string) int64 {
	const diskShare, minSize = 8, 128 << 20
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return store.BackpressureSize
	}
	return int64(min(max(st.Blocks*uint64(st.Bsize)/diskShare, minSize), store.BackpressureSize))
}

// applyBackpressure stops the writes of reservation records on all nodes while this member's database is too large,
// until ctx ends.
//
// A rate limit alone cannot protect the quota. A compaction scans all keys, which takes over 10 s in the largest
// cluster, and it frees no page while a snapshot of the database is being read. This loop is separate from
// compactBySize, which blocks during the scan.
func (eng *Engine) applyBackpressure(ctx context.Context) {
	var waited time.Duration
	var retained int64 // bytes that compaction did not free during backpressure
	for clock.Sleep(ctx, compactionCheck) == nil {
		m, _ := eng.running()
		if m == nil || !m.Alive() || m.Stalled.Load() {
			continue
		}
		backend := m.Embed.Server.Backend()
		used := backend.SizeInUse()
		retained = min(retained, used)
		if waited >= cmp.Or(eng.options.backpressureTime, backpressureTime) {
			eng.log.Warn("compaction does not shrink the cluster database; the backpressure threshold is raised", "bytes", used)
			retained = used
		}
		if !eng.options.needsBackpressure(used, retained) {
			eng.backpressure.Store(false)
			waited = 0
			continue
		}
		if backend.OpenReadTxN() <= 1 { // etcd always has one; any other reader pins freed pages
			waited += compactionCheck
		}
		if !eng.backpressure.Swap(true) {
			eng.log.Warn("SCSI reservation changes and resets are refused until the cluster database is compacted", "bytes", used)
		}
		if err := setBackpressure(ctx, m.Client); err != nil {
			eng.log.Debug("the backpressure key was not written", "err", err)
		}
	}
}

func setBackpressure(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	lease, err := client.Grant(ctx, backpressureTTL)
	if err != nil {
		return err
	}
	_, err = client.Put(ctx, store.BackpressureKey, "true", clientv3.WithLease(lease.ID))
	return err
}
