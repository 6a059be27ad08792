package elections

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"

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

// AckReservations publishes up to MaxAcknowledgements at once, and returns their lease. They count until the
// incarnation ends, and again when BindAcknowledgements returns that lease. A call that fails can still take effect,
// but only until the incarnation ends.
func (s *Session) AckReservations(ctx context.Context, acks ...Acknowledgement) (AckLease, error) {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	l, lease, err := s.acknowledgementLease(ctx)
	if err != nil {
		return 0, fmt.Errorf("cluster: acknowledge reservations: %w", err)
	}
	var ops []clientv3.Op
	for _, ack := range acks {
		ops = append(ops,
			clientv3.OpPut(s.db.servingKey(ack.NAA), strconv.FormatInt(ack.Applied, 10), clientv3.WithLease(lease)),
			clientv3.OpPut(s.db.settledKey(ack.NAA), strconv.FormatInt(ack.Settled, 10), clientv3.WithLease(lease)))
	}
	resp, err := s.db.kv.Etcd.Txn(ctx).If(s.isCurrent(l)).Then(ops...).Commit()
	switch {
	case err != nil:
		return 0, fmt.Errorf("cluster: acknowledge reservations: %w", store.Unavailable(err))
	case !resp.Succeeded:
		return 0, fmt.Errorf("cluster: acknowledge reservations: %w", ErrSessionLost)
	}
	return AckLease(lease), nil
}

// LeaveReservations records that this node no longer serves the unit.
func (s *Session) LeaveReservations(ctx context.Context, naa string) error {
	if s.current() == nil {
		return fmt.Errorf("cluster: stop serving %s: %w", naa, ErrSessionLost)
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	found, err := s.db.kv.Etcd.Get(ctx, s.db.servingKey(naa), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("cluster: stop serving %s: %w", naa, store.Unavailable(err))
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
		return fmt.Errorf("cluster: stop serving %s: %w", naa, store.Unavailable(err))
	case !result.Succeeded:
		return fmt.Errorf("cluster: stop serving %s: %w", naa, store.ErrConflict)
	}
	return nil
}

// maxAckPoll is how late AwaitReservations may notice the end of a session.
const maxAckPoll = 500 * time.Millisecond

// AwaitReservations waits until every other node that serves the unit has acknowledged the revision
// or a later one, or has lost its session.
func (s *Session) AwaitReservations(ctx context.Context, naa string, revision int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	changes := s.db.kv.Etcd.Watch(ctx, store.ServingKeys+naa+"/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	// It also polls, since retained acknowledgements do not change when their session ends.
	for pause := maxResetPoll; ; {
		select {
		case _, open := <-changes:
			if !open {
				changes = nil
			}
		case <-time.After(pause):
			pause = min(2*pause, maxAckPoll)
		case <-ctx.Done():
			return fmt.Errorf("cluster: other nodes that serve %s: %w", naa, ctx.Err())
		}
		var behind map[string]int64
		err := s.db.kv.Retry(ctx, func(ctx context.Context) (err error) { // a change of leader fails the read
			behind, err = s.db.Acknowledged(ctx, naa, false)
			return err
		})
		if err != nil {
			return fmt.Errorf("cluster: other nodes that serve %s: %w", naa, err)
		}
		maps.DeleteFunc(behind, func(node string, has int64) bool { return node == s.db.kv.Node || has >= revision })
		if len(behind) == 0 {
			return nil
		}
	}
}

// Acknowledged returns the applied or the settled revision of each node that serves the unit. A node of a release
// without the settled revision counts with the applied revision. All keys are read at one revision of the database,
// or a node whose session ends in between would pass for such a node.
func (db *Client) Acknowledged(ctx context.Context, naa string, settled bool) (map[string]int64, error) {
	prefixes := []string{store.ServingKeys + naa + "/"}
	if settled {
		prefixes = append(prefixes, store.SettledKeys+naa+"/")
	}
	reads := []clientv3.Op{clientv3.OpGet(store.AckLeaseKeys, clientv3.WithPrefix())}
	for _, prefix := range prefixes {
		reads = append(reads, clientv3.OpGet(prefix, clientv3.WithPrefix()))
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := db.kv.Etcd.Txn(ctx).Then(reads...).Commit()
	if err != nil {
		return nil, store.Unavailable(err)
	}
	dormant := dormantLeases(resp.Responses[0].GetResponseRange().Kvs)
	byNode := map[string]int64{}
	for i, prefix := range prefixes {
		for _, kv := range resp.Responses[1+i].GetResponseRange().Kvs {
			ack, err := store.Decode[int64](kv)
			if err != nil {
				return nil, err
			}
			node := strings.TrimPrefix(ack.Key, prefix)
			if lease, found := dormant[node]; !found || lease != clientv3.LeaseID(kv.Lease) {
				byNode[node] = ack.Value
			}
		}
	}
	return byNode, nil
}
