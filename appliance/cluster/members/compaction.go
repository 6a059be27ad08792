package members

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// etcd compacts only every five minutes, and keeps keepRevisions whatever their size. Large records that are rewritten
// often would reach the quota long before that, so the database is also compacted by size.
const (
	compactionCheck = 500 * time.Millisecond
	// minHistory is kept, so that a watch which follows a read rarely has to start again.
	minHistory = 250 * time.Millisecond
	// compactionShare is the fraction of the remaining quota by which the database may grow between two compactions.
	compactionShare = 16
	// maxCompactionStep bounds that growth, which keeps the file of a small cluster small.
	maxCompactionStep = 16 << 20
)

// sizeCompactor follows the size of one member's database.
type sizeCompactor struct {
	member   *etcd.Member
	baseline int64 // the fewest bytes in use since the last compaction
}

// compactBySize discards old revisions whenever the database has grown, until ctx ends.
func (eng *Engine) compactBySize(ctx context.Context) {
	var c sizeCompactor
	for clock.Sleep(ctx, compactionCheck) == nil {
		m, _ := eng.running()
		if m != c.member {
			c = sizeCompactor{member: m}
		}
		if m == nil || !m.Alive() || m.Stalled.Load() {
			continue
		}
		if err := c.check(ctx, eng.options.quota, eng.backpressure.Load()); err != nil {
			eng.log.Debug("the cluster database was not compacted", "err", err)
		}
	}
}

func (c *sizeCompactor) isDue(used, quota int64, backpressure bool) bool {
	grown := used-c.baseline > min(max(0, quota-c.baseline)/compactionShare, maxCompactionStep)
	// Each request makes every voter scan all keys, so the leader makes one at a time.
	// Backpressure stops the growth, and only a compaction ends the backpressure.
	return backpressure || grown && c.member.IsLeader()
}

func (c *sizeCompactor) check(ctx context.Context, quota int64, backpressure bool) error {
	used := c.member.Embed.Server.Backend().SizeInUse()
	c.baseline = min(c.baseline, used)
	if !c.isDue(used, quota, backpressure) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	now, err := c.member.Client.Get(ctx, store.Root, clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	if err := clock.Sleep(ctx, minHistory); err != nil {
		return err
	}
	_, err = c.member.Client.Compact(ctx, now.Header.Revision, clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	c.baseline = used // the freed pages show only at a later commit
	return nil
}
