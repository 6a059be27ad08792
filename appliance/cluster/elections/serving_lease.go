package elections

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// A node has an acknowledgement for each unit that it serves. If these keys expired with the session, a node that
// returns would have to write all of them before it resumes I/O. So they are retained under a long lease, and two
// keys for each node say whether they count:
//
//   - The owner key has the long lease, and so identifies the retained acknowledgements.
//   - The active key has the session's lease. Without this key the acknowledgements are dormant, and are not awaited.
//
// Writing the active key thus has the effect of writing every acknowledgement again.
//
// Active acknowledgements must never vanish, or a change would complete without a node that serves the unit. So a
// session ends long before the long lease can expire, and an activation checks that the lease still exists.
// TestAcknowledgementSimulation in package export checks these rules.
const (
	retainedTTL       = 15 * time.Minute
	retainedKeepAlive = time.Minute
)

// AckLease identifies the lease under which an acknowledgement is stored. It is never 0.
type AckLease int64

// retainedLease is the state of a Session's long lease.
type retainedLease struct {
	lock      chan struct{}    // guards what follows; it is held during calls to the database
	id        clientv3.LeaseID // 0: none
	confirmed int64            // the Boottime before the last successful keep-alive
}

func (r *retainedLease) acquire(ctx context.Context) error {
	select {
	case r.lock <- struct{}{}:
		return nil
	case <-ctx.Done():
		return store.Unavailable(ctx.Err())
	}
}

func (r *retainedLease) release() { <-r.lock }

// BindAcknowledgements returns the long lease. All acknowledgements that were stored under it count from now on; the
// caller has to repeat the others. A session that has acknowledged anything must call it every few seconds, since it
// keeps the long lease alive.
func (s *Session) BindAcknowledgements(ctx context.Context) (AckLease, error) {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	_, lease, err := s.acknowledgementLease(ctx)
	if err != nil {
		return 0, fmt.Errorf("cluster: bind acknowledgements: %w", err)
	}
	return AckLease(lease), nil
}

// acknowledgementLease returns the current incarnation, and a lease whose acknowledgements count while it lasts.
func (s *Session) acknowledgementLease(ctx context.Context) (*incarnationState, clientv3.LeaseID, error) {
	r := &s.retained
	if err := r.acquire(ctx); err != nil {
		return nil, 0, err
	}
	defer r.release()
	l := s.current()
	if l == nil {
		return nil, 0, ErrSessionLost
	}
	if err := s.db.kv.Retry(ctx, func(ctx context.Context) error { return s.keepActive(ctx, l) }); err != nil {
		return nil, 0, err
	}
	return l, r.id, nil
}

// keepActive makes sure that there is a long lease, and that it is active in l. Usually it makes no request.
func (s *Session) keepActive(ctx context.Context, l *incarnationState) error {
	r := &s.retained
	if now := Boottime(); r.id != 0 && now-r.confirmed > int64(retainedKeepAlive) {
		switch _, err := s.db.kv.Etcd.KeepAliveOnce(ctx, r.id); {
		case leaseGone(err):
			r.id = 0
		case err != nil:
			return store.Unavailable(err)
		}
		r.confirmed = now
	}
	var err error
	switch active := l.retainedUntil.Load() != 0; {
	case active && r.id == 0:
		l.requestEnd("its acknowledgements of reservations have expired")
		err = ErrSessionLost
	case r.id == 0:
		err = s.replaceRetained(ctx, l)
	case !active:
		err = s.reactivate(ctx, l)
	}
	if err == nil {
		l.retainedUntil.Store(r.confirmed + int64(retainedTTL/2))
	}
	return err
}

// checkRetained fails if the incarnation has to end, because its acknowledgements may expire.
func (l *incarnationState) checkRetained() error {
	if until := l.retainedUntil.Load(); until != 0 && Boottime() > until {
		return fmt.Errorf("%w: the lease of its acknowledgements of reservations was not renewed", ErrSessionLost)
	}
	return nil
}

// reactivate makes the acknowledgements of earlier incarnations count again, unless their lease has ended.
func (s *Session) reactivate(ctx context.Context, l *incarnationState) error {
	owner := store.AckOwnerKeys + s.db.kv.Node
	err := s.activate(ctx, l, []clientv3.Cmp{
		clientv3.Compare(clientv3.LeaseValue(owner), "=", s.retained.id),
		// Until 0.10: a 0.8 node that sees a member of 0.7 raises this version before it revokes a dormant lease.
		clientv3.Compare(clientv3.Version(owner), "=", 1),
	})
	if errors.Is(err, store.ErrRetry) {
		s.retained.id = 0
	}
	return err
}

// replaceRetained deletes what an earlier process or attempt has retained, and activates a new long lease.
func (s *Session) replaceRetained(ctx context.Context, l *incarnationState) error {
	owner := store.AckOwnerKeys + s.db.kv.Node
	found, err := s.db.kv.Etcd.Txn(ctx).If(s.isCurrent(l)).Then(clientv3.OpGet(owner)).Commit()
	if err != nil {
		return store.Unavailable(err)
	}
	if !found.Succeeded {
		return ErrSessionLost
	}
	for _, earlier := range found.Responses[0].GetResponseRange().Kvs {
		if err := s.db.revokeOnce(ctx, clientv3.LeaseID(earlier.Lease)); err != nil {
			return err
		}
	}
	sent := Boottime()
	grant, err := s.db.kv.Etcd.Grant(ctx, int64(retainedTTL/time.Second))
	if err != nil {
		return store.Unavailable(err)
	}
	claim := clientv3.OpPut(owner, "true", clientv3.WithLease(grant.ID))
	if err := s.activate(ctx, l, []clientv3.Cmp{store.Absent(owner)}, claim); err != nil {
		return err
	}
	s.retained.id = grant.ID
	s.retained.confirmed = sent
	return nil
}

// activate writes the active key together with ops. It returns ErrRetry if a guard fails.
func (s *Session) activate(ctx context.Context, l *incarnationState, guards []clientv3.Cmp, ops ...clientv3.Op) error {
	ops = append(ops, clientv3.OpPut(store.AckActiveKeys+s.db.kv.Node, "true", clientv3.WithLease(l.lease)))
	resp, err := s.db.kv.Etcd.Txn(ctx).If(s.isCurrent(l)).Then(clientv3.OpTxn(guards, ops, nil)).Commit()
	switch {
	case err != nil:
		return store.Unavailable(err)
	case !resp.Succeeded:
		return ErrSessionLost
	case !resp.Responses[0].GetResponseTxn().Succeeded:
		return store.ErrRetry
	}
	return nil
}

// isCurrent is the condition that the incarnation has not ended.
func (s *Session) isCurrent(l *incarnationState) clientv3.Cmp {
	return store.CreatedAt(store.SessionKeys+s.db.kv.Node, l.revision)
}

// releaseRetained revokes the long lease after the last incarnation. If that fails, the lease expires.
func (s *Session) releaseRetained(ctx context.Context) {
	if s.retained.acquire(ctx) != nil {
		return
	}
	defer s.retained.release()
	if s.retained.id != 0 {
		_ = s.db.revoke(ctx, s.retained.id)
	}
}

// dormantLeases returns the long leases that are not active, by node. keys are all of store.AckLeaseKeys.
func dormantLeases(keys []*mvccpb.KeyValue) map[string]clientv3.LeaseID {
	dormant := map[string]clientv3.LeaseID{}
	for _, kv := range keys {
		if node, ok := strings.CutPrefix(string(kv.Key), store.AckOwnerKeys); ok {
			dormant[node] = clientv3.LeaseID(kv.Lease)
		}
	}
	for _, kv := range keys {
		if node, ok := strings.CutPrefix(string(kv.Key), store.AckActiveKeys); ok {
			delete(dormant, node)
		}
	}
	return dormant
}
