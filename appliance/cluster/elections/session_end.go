package elections

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// HasLeft is returned by Suspect for a node that had left all volumes and needs no fencing.
const HasLeft = time.Duration(math.MinInt64)

// endRecord notes a session that was ended before its lease expired, so that any node can finish
// revoking the lease. It is not deleted.
type endRecord struct {
	Incarnation uint64           `json:"incarnation"`
	Lease       clientv3.LeaseID `json:"lease"`
	TTL         time.Duration    `json:"ttl"`
	Reason      string           `json:"reason"`
	By          string           `json:"by"`
}

// liveSession is a session's stored record with its lease.
type liveSession struct {
	store.Record[Presence]
	lease   clientv3.LeaseID
	created int64
}

func (db *Client) readSession(ctx context.Context, node string) (liveSession, error) {
	resp, err := db.kv.Etcd.Get(ctx, store.SessionKeys+node)
	if err != nil {
		return liveSession{}, store.Unavailable(err)
	}
	if len(resp.Kvs) == 0 {
		return liveSession{}, store.ErrNotFound
	}
	r, err := store.Decode[Presence](resp.Kvs[0])
	return liveSession{r, clientv3.LeaseID(resp.Kvs[0].Lease), resp.Kvs[0].CreateRevision}, err
}

// endSession deletes a session's key, after which it can neither win nor renew, and then
// revokes its lease, which vacates its volumes. guards are further conditions for the deletion.
func (db *Client) endSession(
	ctx context.Context, log *slog.Logger, s liveSession, reason string, guards ...clientv3.Cmp,
) error {
	mark := endRecord{Incarnation: s.Value.Incarnation, Lease: s.lease, TTL: s.Value.TTL, Reason: reason, By: db.kv.Node}
	op, err := store.PutOp(store.EndingKeys+s.Value.Node, &mark)
	if err != nil {
		return err
	}
	ok, err := db.kv.Commit(ctx, append(guards, store.CreatedAt(s.Key, s.created)), op, clientv3.OpDelete(s.Key))
	if err != nil {
		return err
	}
	if !ok {
		return store.ErrRetry
	}
	log.Warn("ended a cluster session", "node", s.Value.Node, "incarnation", s.Value.Incarnation, "reason", reason)
	return db.revokeOnce(ctx, mark.Lease)
}

// Suspect ends one incarnation of another node without waiting for its lease. Its volumes become
// vacant, and each successor finds it as Previous and must fence it. The node loses its session
// even if it is healthy, so the caller needs evidence, such as reset connections. The call may be
// repeated. It returns ErrSessionLost if this node has no session.
//
// left serves fencing without reservations. It is how long the node may still act by its own
// deadline: negative if that has passed, at most MaxTTL, or HasLeft. It counts from the last
// renewal that Run has seen; renewalRecord proves that this is safe.
func (c *Coordinators) Suspect(ctx context.Context, node string, incarnation uint64, reason string) (left time.Duration, err error) {
	err = c.db.kv.Retry(ctx, func(ctx context.Context) error {
		if err := c.suspect(ctx, node, incarnation, reason); err != nil {
			return err
		}
		left, err = c.remainingTime(ctx, node, incarnation)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("cluster: suspect node %s: %w", node, err)
	}
	return left, nil
}

func (c *Coordinators) suspect(ctx context.Context, node string, incarnation uint64, reason string, also ...clientv3.Cmp) error {
	own := c.session.current()
	if own == nil {
		return ErrSessionLost
	}
	s, err := c.db.readSession(ctx, node)
	if err == nil && s.Value.Incarnation == incarnation {
		err := c.db.endSession(ctx, c.session.options.Log, s, reason,
			append(also, store.CreatedAt(store.SessionKeys+c.db.kv.Node, own.revision))...)
		if errors.Is(err, store.ErrRetry) {
			return c.checkOwnSession(ctx, own)
		}
		return err
	}
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	return c.db.revokeEnded(ctx, node, incarnation)
}

// LeftInOrder reports whether an incarnation is known to have left all volumes. Its session must
// have ended.
func (c *Coordinators) LeftInOrder(ctx context.Context, node string, incarnation uint64) bool {
	left, err := c.remainingTime(ctx, node, incarnation)
	return err == nil && left == HasLeft
}

// remainingTime returns how long an incarnation may still act. Its session must have ended, so that
// the record read here is its last one or belongs to a later incarnation.
func (c *Coordinators) remainingTime(ctx context.Context, node string, incarnation uint64) (time.Duration, error) {
	last, err := c.db.lastRenewal(ctx, node)
	if err != nil {
		return 0, err
	}
	now := Boottime()
	if last.Revision == 0 {
		return MaxTTL, nil
	}
	c.seen.record(node, last.Value, last.Revision, now)
	return c.seen.remainingTime(node, incarnation, last.Revision, now), nil
}

// checkOwnSession explains a failed condition: ErrSessionLost if this node's session has ended,
// else ErrRetry.
func (c *Coordinators) checkOwnSession(ctx context.Context, own *incarnationState) error {
	s, err := c.db.readSession(ctx, c.db.kv.Node)
	switch {
	case err != nil && !errors.Is(err, store.ErrNotFound):
		return err
	case err != nil || s.created != own.revision:
		return ErrSessionLost
	}
	return store.ErrRetry
}

// revokeEnded revokes the lease in a node's endRecord, if that record is of the given incarnation.
func (db *Client) revokeEnded(ctx context.Context, node string, incarnation uint64) error {
	mark, err := store.Get[endRecord](ctx, db.kv, store.EndingKeys+node)
	if errors.Is(err, store.ErrNotFound) || err == nil && mark.Value.Incarnation != incarnation {
		return nil
	}
	if err != nil {
		return err
	}
	return db.revokeOnce(ctx, mark.Value.Lease)
}

func (db *Client) revoke(ctx context.Context, lease clientv3.LeaseID) error {
	return db.kv.Retry(ctx, func(ctx context.Context) error { return db.revokeOnce(ctx, lease) })
}

func (db *Client) revokeOnce(ctx context.Context, lease clientv3.LeaseID) error {
	if _, err := db.kv.Etcd.Revoke(ctx, lease); err != nil && !leaseGone(err) {
		return store.Unavailable(err)
	}
	return nil
}

func leaseGone(err error) bool { return errors.Is(err, rpctypes.ErrLeaseNotFound) }
