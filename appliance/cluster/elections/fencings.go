package elections

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// fencingRecord holds the proofs against the latest incarnation of a node that was fenced.
type fencingRecord struct {
	Incarnation uint64            `json:"incarnation"`
	Volumes     map[string]string `json:"volumes,omitempty"`    // the proof, by volume ID
	Everywhere  string            `json:"everywhere,omitempty"` // a proof that holds for all volumes
	// Urgent ends every wait for the node's return: an administrator has ordered the fencing, or a fence agent has
	// already acted on the machine.
	Urgent bool `json:"urgent,omitempty"`
}

// Fencing is one entry for RecordFencing.
type Fencing struct {
	Node        string
	Incarnation uint64
	Volume      string // ID; "" stands for all volumes
	Proof       string // for users; "" if the entry only sets Urgent
	Urgent      bool   // see Standing
}

// apply adds an entry, and reports whether the record has to be written.
func (r *fencingRecord) apply(f Fencing) bool {
	if f.Incarnation < r.Incarnation {
		return false
	}
	if f.Incarnation > r.Incarnation {
		*r = fencingRecord{Incarnation: f.Incarnation}
	}
	r.Urgent = r.Urgent || f.Urgent
	switch {
	case f.Proof == "":
	case f.Volume == "":
		r.Everywhere = f.Proof
	case r.Volumes == nil:
		r.Volumes = map[string]string{f.Volume: f.Proof}
	default:
		r.Volumes[f.Volume] = f.Proof
	}
	return true
}

// RecordFencing stores a fencing, so that no node repeats it. Only the latest incarnation of a node is kept.
func (db *Client) RecordFencing(ctx context.Context, f Fencing) error {
	key := store.FencingKeys + f.Node
	err := db.kv.Retry(ctx, func(ctx context.Context) error {
		r, err := store.Get[fencingRecord](ctx, db.kv, key)
		if errors.Is(err, store.ErrNotFound) {
			r, err = store.Record[fencingRecord]{Key: key}, nil
		}
		if err != nil || !r.Value.apply(f) {
			return err
		}
		op, err := r.PutOp()
		if err != nil {
			return err
		}
		ok, err := db.kv.Commit(ctx, []clientv3.Cmp{r.Unchanged()}, op)
		if err == nil && !ok {
			return store.ErrRetry
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("cluster: record the fencing of node %s: %w", f.Node, err)
	}
	return nil
}

// Standing is what the database knows about an incarnation that is to be fenced from a volume.
type Standing struct {
	Retired  bool   // the node has declared that the incarnation does no I/O
	Recorded string // the proof of an earlier fencing from the volume, or ""
	Urgent   bool   // nobody should wait for the node's return
	Returned bool   // the node has a newer session
	// Missing is, by OutageKind, how long ago this node's last outage ended, if the other node has not renewed a
	// session since then. Otherwise it is Never.
	Missing [outageKinds]time.Duration
}

// Standing reads the standing of an incarnation whose session has ended. It makes one attempt.
func (c *Coordinators) Standing(ctx context.Context, node string, incarnation uint64, volume string) (Standing, error) {
	ctx, cancel := context.WithTimeout(ctx, store.LongestTry)
	defer cancel()
	answer, err := c.db.kv.Etcd.Txn(ctx).Then(clientv3.OpGet(store.RenewalKeys+node),
		clientv3.OpGet(store.FencingKeys+node), clientv3.OpGet(store.SessionKeys+node),
		clientv3.OpGet(store.SessionKeys, clientv3.WithPrefix())).Commit()
	if err != nil {
		return Standing{}, store.Unavailable(err)
	}
	renewal, renewalErr := decodeResult[renewalRecord](answer, 0)
	fencing, fencingErr := decodeResult[fencingRecord](answer, 1)
	session, sessionErr := decodeResult[Presence](answer, 2)
	if err := errors.Join(renewalErr, fencingErr, sessionErr); err != nil {
		return Standing{}, err
	}
	missing := c.session.missingSince(renewal.Revision)
	if keptQuorum(answer.Responses[3].GetResponseRange().Kvs, node, renewal.Revision, missing[LongOutage]) {
		missing[LongOutage] = Never
	}
	return Standing{
		Retired:  renewal.Value.Retired.contains(incarnation),
		Recorded: fencing.Value.proof(incarnation, volume),
		Urgent:   fencing.Value.Urgent && incarnation <= fencing.Value.Incarnation,
		Returned: session.Value.Incarnation > incarnation,
		Missing:  missing,
	}, nil
}

// proof returns the recorded proof against an incarnation, or "".
func (r *fencingRecord) proof(incarnation uint64, volume string) string {
	switch {
	case r.Incarnation != incarnation:
		return ""
	case r.Everywhere != "":
		return r.Everywhere
	}
	return r.Volumes[volume]
}

// decodeResult decodes the result of a transaction's i-th read. A missing key gives the zero record.
func decodeResult[T any](answer *clientv3.TxnResponse, i int) (store.Record[T], error) {
	found := answer.Responses[i].GetResponseRange().Kvs
	if len(found) == 0 {
		return store.Record[T]{}, nil
	}
	return store.Decode[T](found[0])
}
