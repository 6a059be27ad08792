package members

import (
	"cmp"
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// backpressureTTL is the lease of store.BackpressureKey in seconds. No voter deletes the key, because another voter
// may still need it.
const backpressureTTL = 5

func (o *Options) needsBackpressure(used int64) bool {
	return used > cmp.Or(o.backpressureSize, store.BackpressureSize)
}

// applyBackpressure stops the writes of reservation records on all nodes while this member's database is too large,
// until ctx ends.
//
// A rate limit alone cannot protect the quota. A compaction scans all keys, which takes over 10 s in the largest
// cluster, and it frees no page while a snapshot of the database is being read. This loop is separate from
// compactBySize, which blocks during the scan.
func (eng *Engine) applyBackpressure(ctx context.Context) {
	active := false
	for clock.Sleep(ctx, compactionCheck) == nil {
		m, _ := eng.running()
		if m == nil || !m.Alive() || m.Stalled.Load() {
			continue
		}
		used := m.Embed.Server.Backend().SizeInUse()
		if !eng.options.needsBackpressure(used) {
			active = false
			continue
		}
		if !active {
			eng.log.Warn("SCSI reservation changes and resets are refused until the cluster database is compacted", "bytes", used)
		}
		active = true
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
