package elections

import (
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// servingKey returns the key that holds the revision of a unit's reservations in force on this
// node.
func (db *Client) servingKey(naa string) string { return store.ServingKeys + naa + "/" + db.kv.Node }

func (db *Client) settledKey(naa string) string { return store.SettledKeys + naa + "/" + db.kv.Node }

// Acknowledgement states how far a node has followed the record of a unit that it serves. Each
// revision covers all earlier ones; 0 means none.
type Acknowledgement struct {
	NAA string
	// Applied is in force, and the commands that PREEMPT AND ABORT has aborted up to it have ended.
	Applied int64
	// Settled is at most Applied. The commands that resets have aborted up to it have ended too.
	Settled int64
}

// MaxAcknowledgements is how many acknowledgements fit into one transaction of 128 operations, etcd's default.
const MaxAcknowledgements = 60

// AckReservations publishes up to MaxAcknowledgements at once. They expire with the session.
func (s *Session) AckReservations(ctx context.Context, acks ...Acknowledgement) error {
	l := s.current()
	if l == nil {
		return fmt.Errorf("cluster: acknowledge reservations: %w", ErrSessionLost)
	}
	var ops []clientv3.Op
	for _, ack := range acks {
		applied, err := store.PutOpWith(s.db.servingKey(ack.NAA), ack.Applied, clientv3.WithLease(l.lease))
		if err != nil {
			return err
		}
		settled, err := store.PutOpWith(s.db.settledKey(ack.NAA), ack.Settled, clientv3.WithLease(l.lease))
		if err != nil {
			return err
		}
		ops = append(ops, applied, settled)
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	if _, err := s.db.kv.Etcd.Txn(ctx).Then(ops...).Commit(); err != nil {
		return fmt.Errorf("cluster: acknowledge reservations: %w", store.Unavailable(err))
	}
	return nil
}

// LeaveReservations records that this node no longer serves the unit.
func (s *Session) LeaveReservations(ctx context.Context, naa string) error {
	if s.current() == nil {
		return fmt.Errorf("cluster: serve %s no more: %w", naa, ErrSessionLost)
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	found, err := s.db.kv.Etcd.Get(ctx, s.db.servingKey(naa), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("cluster: serve %s no more: %w", naa, store.Unavailable(err))
	}
	if len(found.Kvs) == 0 {
		return nil
	}
	return s.withdrawAcknowledgement(ctx, naa, found.Kvs[0].ModRevision)
}

// withdrawAcknowledgement deletes the acknowledgement that was stored at a revision. A request that has timed out
// may still commit, and must then not delete the acknowledgement of a unit that is served again.
func (s *Session) withdrawAcknowledgement(ctx context.Context, naa string, storedAt int64) error {
	key := s.db.servingKey(naa)
	result, err := s.db.kv.Etcd.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", storedAt)).
		Then(clientv3.OpDelete(key), clientv3.OpDelete(s.db.settledKey(naa))).Commit()
	switch {
	case err != nil:
		return fmt.Errorf("cluster: serve %s no more: %w", naa, store.Unavailable(err))
	case !result.Succeeded:
		return fmt.Errorf("cluster: serve %s no more: %w", naa, store.ErrConflict)
	}
	return nil
}

// AwaitReservations waits until every other node that serves the unit has acknowledged the revision
// or a later one, or has lost its session.
func (s *Session) AwaitReservations(ctx context.Context, naa string, revision int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := errors.New("all have it")
	err := s.db.kv.WatchPrefix(ctx, store.ServingKeys+naa+"/", func() error {
		all, _, err := store.List[int64](ctx, s.db.kv, store.ServingKeys+naa+"/")
		if err != nil {
			return err
		}
		for _, r := range all {
			if r.Key != s.db.servingKey(naa) && r.Value < revision {
				return nil
			}
		}
		return done
	})
	if errors.Is(err, done) {
		return nil
	}
	return fmt.Errorf("cluster: other nodes that serve %s: %w", naa, err)
}
