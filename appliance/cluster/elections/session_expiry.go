package elections

import (
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// expiryRetry is the pause between attempts to end an expired session.
const expiryRetry = 100 * time.Millisecond

// watchRenewals follows the other nodes' renewals until ctx ends, and ends each session that was
// not renewed within its TTL. etcd would be slower: it checks leases twice a second, and a new
// leader extends each by a whole TTL.
func (c *Coordinators) watchRenewals(ctx context.Context) {
	for first := true; ctx.Err() == nil; {
		revision, err := c.readRenewals(ctx)
		if err == nil && first {
			first = false
			c.noteEndedWithoutRecord(ctx)
		}
		if err == nil {
			err = c.followRenewals(ctx, revision)
		}
		if err != nil && ctx.Err() == nil {
			c.log.Debug("coordinators: renewals are read again", "reason", err)
		}
		_ = clock.Sleep(ctx, store.RereadPause)
	}
}

func (c *Coordinators) readRenewals(ctx context.Context) (revision int64, err error) {
	err = c.db.kv.Retry(ctx, func(ctx context.Context) error {
		resp, err := c.db.kv.Etcd.Get(ctx, store.RenewalKeys, clientv3.WithPrefix())
		if err != nil {
			return store.Unavailable(err)
		}
		now := Boottime()
		for _, kv := range resp.Kvs {
			if err := c.seen.apply(kv, false, now); err != nil {
				return err
			}
		}
		revision = resp.Header.Revision
		return nil
	})
	return revision, err
}

// followRenewals processes renewals until the watch fails or store.RereadEvery has passed.
func (c *Coordinators) followRenewals(ctx context.Context, revision int64) error {
	ctx, cancel := context.WithTimeout(ctx, store.RereadEvery)
	ended := make(chan []string, 1) // signals the end of the one endExpired that may run
	busy := false
	defer func() {
		cancel()
		if busy {
			<-ended
		}
	}()
	changes := c.db.kv.Etcd.Watch(ctx, store.RenewalKeys, clientv3.WithPrefix(), clientv3.WithRev(revision+1))
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case resp, ok := <-changes:
			if err := c.applyRenewals(&resp); !ok || err != nil {
				return err
			}
			if !slices.ContainsFunc(resp.Events, (*clientv3.Event).IsCreate) {
				continue // a renewal only postpones an expiry; a new session may bring an earlier one
			}
		case <-ended:
			busy = false
		case <-timer.C:
		}
		silent, next := c.expired()
		if len(silent) > 0 && !busy {
			busy = true
			go func() { c.endExpired(ctx, silent); ended <- silent }()
		}
		timer.Reset(next)
	}
}

func (c *Coordinators) applyRenewals(resp *clientv3.WatchResponse) error {
	now := Boottime()
	for _, e := range resp.Events {
		if err := c.seen.apply(e.Kv, e.Type == clientv3.EventTypeDelete, now); err != nil {
			return err
		}
	}
	return resp.Err()
}

// expired returns the nodes whose sessions should be ended, and the delay until the next check.
func (c *Coordinators) expired() (nodes []string, pause time.Duration) {
	now := Boottime()
	nodes, next := c.seen.expired(c.db.kv.Node, now)
	pause = store.RereadEvery
	if next > 0 {
		pause = time.Duration(next - now)
	}
	if len(nodes) > 0 {
		pause = min(pause, expiryRetry)
	}
	return nodes, pause
}

func (c *Coordinators) endExpired(ctx context.Context, nodes []string) {
	for _, node := range nodes {
		if err := c.endIfNotRenewed(ctx, node); err != nil && ctx.Err() == nil {
			c.log.Debug("coordinators: a silent node", "node", node, "reason", err)
		}
	}
}

// endIfNotRenewed ends the session of a node unless a renewal was written that this node has not
// seen.
func (c *Coordinators) endIfNotRenewed(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, store.LongestTry)
	defer cancel()
	seen := c.seen.last(node)
	// The caller's verdict may be old: a node that was cut off sees all renewals at its return.
	if silent, _ := c.expired(); !slices.Contains(silent, node) {
		return nil
	}
	unchanged := clientv3.Compare(clientv3.ModRevision(store.RenewalKeys+node), "=", seen.revision)
	return c.db.kv.Retry(ctx, func(ctx context.Context) error {
		last, err := c.db.lastRenewal(ctx, node)
		switch {
		case err != nil:
			return err
		case last.Revision == 0:
			c.seen.forget(node)
			return nil
		case last.Revision != seen.revision:
			c.seen.record(node, last.Value, last.Revision, Boottime())
			return nil
		}
		s, err := c.db.readSession(ctx, node)
		if err == nil && s.Value.Incarnation == seen.incarnation {
			err = c.suspect(ctx, node, seen.incarnation, "it was unresponsive for longer than its session timeout",
				unchanged)
		}
		if err == nil || errors.Is(err, store.ErrNotFound) {
			c.seen.markEnded(node, seen.revision)
			return nil
		}
		return err
	})
}
