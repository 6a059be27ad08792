package elections

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// Coordinators elects the coordinator of each volume and records the terms. Safety rests on the
// transactions alone: each is conditional on the CreateRevision of the term's key. Leases only
// decide when an election starts.
type Coordinators struct {
	db      *Client
	session *Session
	log     *slog.Logger
	seen    *renewalTracker // the other nodes' renewals; Run updates it
}

// Coordinators returns this node's part in the elections under session s.
func (db *Client) Coordinators(s *Session) *Coordinators {
	return &Coordinators{db: db, session: s, log: s.options.Log, seen: newRenewalTracker()}
}

// Term is one term of this node as a volume's coordinator. Its methods may be called from any
// goroutine and be repeated; ErrTermOver means that the volume must not be touched any more.
type Term struct {
	Volume      string
	Epoch       uint64
	Incarnation uint64 // of this node's session
	// Previous must be fenced before Fenced is called; nil if no node can have the volume mounted.
	// If it names an earlier term of this incarnation, that term's mount must be gone.
	Previous *MountOwner

	db  *Client
	inc *incarnationState
	key int64 // CreateRevision of the coordinator's key

	leaving atomic.Bool // Release or Abandon was called
	opened  atomic.Bool
	wake    func() // makes Run examine the term again
}

// Lost returns a channel that is closed when the session that won the term has ended.
// Callbacks.Over also reports the other ways in which a term ends.
func (t *Term) Lost() <-chan struct{} { return t.inc.lost }

func (t *Term) party() MountOwner {
	return MountOwner{Node: t.db.kv.Node, Incarnation: t.Incarnation, Epoch: t.Epoch, TTL: t.inc.ttl}
}

// storedAssignment is an Assignment with the revisions that a change to it compares.
type storedAssignment struct {
	Assignment
	revision   int64 // ModRevision of the coordinator's key, 0: vacant
	succession int64 // ModRevision of the succession, 0: none yet
}

func (s *storedAssignment) unchanged() []clientv3.Cmp {
	key := store.CoordinatorKeys + s.Volume
	return []clientv3.Cmp{
		store.CreatedAt(key, s.Term),
		clientv3.Compare(clientv3.ModRevision(key), "=", s.revision),
		clientv3.Compare(clientv3.ModRevision(store.SuccessionKeys+s.Volume), "=", s.succession),
	}
}

// readAssignment reads a volume's coordinator and succession in one transaction.
func (db *Client) readAssignment(ctx context.Context, volume string) (storedAssignment, error) {
	s := storedAssignment{Assignment: Assignment{Volume: volume}}
	resp, err := db.kv.Etcd.Txn(ctx).Then(clientv3.OpGet(store.CoordinatorKeys+volume), clientv3.OpGet(store.SuccessionKeys+volume)).Commit()
	if err != nil {
		return s, store.Unavailable(err)
	}
	if kvs := resp.Responses[0].GetResponseRange().Kvs; len(kvs) > 0 {
		r, err := store.Decode[Coordinator](kvs[0])
		if err != nil {
			return s, err
		}
		s.Coordinator, s.Term, s.revision = &r.Value, kvs[0].CreateRevision, r.Revision
	}
	if kvs := resp.Responses[1].GetResponseRange().Kvs; len(kvs) > 0 {
		r, err := store.Decode[Succession](kvs[0])
		if err != nil {
			return s, err
		}
		s.Succession, s.succession = r.Value, r.Revision
	}
	return s, nil
}

// assignmentOps returns the operations that turn before into after. A new coordinator's key is
// attached to lease.
func assignmentOps(before *storedAssignment, after *Assignment, lease clientv3.LeaseID) ([]clientv3.Op, error) {
	succession, err := store.PutOp(store.SuccessionKeys+after.Volume, &after.Succession)
	if err != nil {
		return nil, err
	}
	ops := []clientv3.Op{succession}
	key := store.CoordinatorKeys + after.Volume
	switch {
	case after.Coordinator == nil && before.Coordinator != nil:
		ops = append(ops, clientv3.OpDelete(key))
	case after.Coordinator != nil:
		option := clientv3.WithIgnoreLease()
		if before.Coordinator == nil {
			option = clientv3.WithLease(lease)
		}
		op, err := store.PutOpWith(key, after.Coordinator, option)
		if err != nil {
			return nil, err
		}
		ops = append(ops, op)
	}
	return ops, nil
}

// Campaign tries to make this node the volume's coordinator; one transaction wins and raises the
// epoch. It returns ErrInUse if another node coordinates the volume, this node's term is past StateElected
// or the volume is Ejecting, ErrNotFound for an unknown volume, and ErrSessionLost without a session.
func (c *Coordinators) Campaign(ctx context.Context, volume string) (*Term, error) {
	l := c.session.current()
	if l == nil {
		return nil, fmt.Errorf("cluster: campaign for volume %s: %w", volume, ErrSessionLost)
	}
	t := &Term{Volume: volume, Incarnation: l.incarnation, db: c.db, inc: l, wake: func() {}}
	if err := c.db.kv.Retry(ctx, t.campaign); err != nil {
		return nil, fmt.Errorf("cluster: campaign for volume %s: %w", volume, err)
	}
	return t, nil
}

// campaign makes one attempt. It recognises a term that an earlier attempt has won.
func (t *Term) campaign(ctx context.Context) error {
	s, err := t.db.readAssignment(ctx, t.Volume)
	if err != nil {
		return err
	}
	if s.heldBy(t.db.kv.Node, t.Incarnation) && s.Coordinator.State == StateElected {
		t.won(&s.Assignment, s.Term)
		return nil
	}
	volume, err := store.Get[records.Volume](ctx, t.db.kv, store.VolumeKeys+t.Volume)
	if err != nil {
		return err
	}
	if volume.Value.Ejecting { // whoever has set that relies on a vacancy lasting
		return fmt.Errorf("%w: it is being ejected or replaced", store.ErrInUse)
	}
	after, err := s.win(t.party(), volume.Value.Epoch)
	if err != nil {
		return err
	}
	ops, err := assignmentOps(&s, &after, t.inc.lease)
	if err != nil {
		return err
	}
	volume.Value.Epoch = after.Epoch
	op, err := volume.PutOp()
	if err != nil {
		return err
	}
	guards := append(s.unchanged(), volume.Unchanged(), store.CreatedAt(store.SessionKeys+t.db.kv.Node, t.inc.revision))
	if volume.Value.Mirrored() {
		current, err := t.db.requireCurrentCopy(ctx, t.Volume)
		if err != nil {
			return err
		}
		guards = append(guards, current)
	}
	resp, err := t.db.kv.Etcd.Txn(ctx).If(guards...).Then(append(ops, op)...).
		Else(clientv3.OpGet(store.SessionKeys + t.db.kv.Node)).Commit()
	switch {
	case leaseGone(err):
		return ErrSessionLost
	case err != nil:
		return store.Unavailable(err)
	case resp.Succeeded:
		t.won(&after, resp.Header.Revision)
		return nil
	}
	return refusalReason(resp.Responses[0].GetResponseRange().Kvs, t.inc)
}

// refusalReason distinguishes a lost session from a race with another writer.
func refusalReason(session []*mvccpb.KeyValue, l *incarnationState) error {
	if len(session) == 0 || session[0].CreateRevision != l.revision {
		return ErrSessionLost
	}
	return store.ErrRetry
}

func (t *Term) won(s *Assignment, key int64) {
	t.Epoch, t.Previous, t.key = s.Epoch, s.Previous, key
}

// change applies a pure state transition to the volume's assignment, unless the term is over.
func (t *Term) change(ctx context.Context, what string, step func(Assignment) (Assignment, error)) error {
	err := t.db.kv.Retry(ctx, func(ctx context.Context) error {
		s, err := t.db.readAssignment(ctx, t.Volume)
		if err != nil {
			return err
		}
		if s.Term != t.key {
			return t.overError(&s.Assignment)
		}
		after, err := step(s.Assignment)
		if err != nil {
			return err
		}
		return t.db.writeAssignment(ctx, &s, &after)
	})
	if err != nil {
		return fmt.Errorf("cluster: %s volume %s, epoch %d: %w", what, t.Volume, t.Epoch, err)
	}
	return nil
}

// errReleased means that an earlier attempt of Release took effect.
var errReleased = fmt.Errorf("%w: it was released", ErrTermOver)

// ignoreReleased returns nil for errReleased, so that the steps of a release can be repeated.
func ignoreReleased(err error) error {
	if errors.Is(err, errReleased) {
		return nil
	}
	return err
}

func (t *Term) overError(s *Assignment) error {
	if s.Released == t.Epoch {
		return errReleased
	}
	return ErrTermOver
}

func (db *Client) writeAssignment(ctx context.Context, before *storedAssignment, after *Assignment) error {
	ops, err := assignmentOps(before, after, clientv3.NoLease)
	if err != nil {
		return err
	}
	ok, err := db.kv.Commit(ctx, before.unchanged(), ops...)
	if err == nil && !ok {
		return store.ErrRetry
	}
	return err
}

func (t *Term) advance(ctx context.Context, what string, to TermState) error {
	return t.change(ctx, what, func(s Assignment) (Assignment, error) { return s.advance(to, t.party()) })
}

// Fenced records that Previous, if any, has been fenced. The caller may mount afterwards, and a
// successor has to fence this node from then on.
func (t *Term) Fenced(ctx context.Context) error { return t.advance(ctx, "fence", StateFenced) }

// Mounted records that the file system is mounted.
func (t *Term) Mounted(ctx context.Context) error { return t.advance(ctx, "mount", StateMounted) }

// Open records that every node has acknowledged the term or is fenced.
func (t *Term) Open(ctx context.Context) error {
	err := t.advance(ctx, "open", StateOpen)
	if err == nil {
		t.opened.Store(true)
		t.wake()
	}
	return err
}

// Closing records that the volume is being handed over.
func (t *Term) Closing(ctx context.Context) error {
	return ignoreReleased(t.advance(ctx, "close", StateClosing))
}

// Release ends the term cleanly, after Closing or from StateElected. The caller guarantees that the
// mount is gone and no I/O of this term can reach the LUN, so the successor need not fence this
// node. next names the preferred successor; if it is empty, a pending MoveOrder or the ranking
// decides.
func (t *Term) Release(ctx context.Context, next string) error {
	t.leaving.Store(true)
	defer t.wake()
	return ignoreReleased(t.change(ctx, "release", func(s Assignment) (Assignment, error) { return s.release(next) }))
}

// Abandon ends a term whose mount may still exist. The next coordinator fences this node first.
func (t *Term) Abandon(ctx context.Context, reason string) error {
	t.leaving.Store(true)
	defer t.wake()
	err := t.change(ctx, "abandon", func(s Assignment) (Assignment, error) { return s.evict(reason), nil })
	if errors.Is(err, ErrTermOver) {
		return nil
	}
	return err
}
