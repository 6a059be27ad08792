package store

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// KV is one node's access to the cluster database. It is safe for concurrent use; its fields must
// not change once it is in use.
type KV struct {
	Node string // this node's name
	Etcd *clientv3.Client
	// SpaceCheck refuses operations for which the disk has no room. It may be nil.
	SpaceCheck func([]clientv3.Op) error
	// Generation returns a number that changes whenever Etcd may lead to another database. It may be nil.
	Generation func() uint64

	latency atomic.Int64 // see noteLatency
}

func (kv *KV) generation() uint64 {
	if kv.Generation == nil {
		return 0
	}
	return kv.Generation()
}

// CheckSpace runs SpaceCheck, if it is set. Commit calls it for every transaction.
func (kv *KV) CheckSpace(ops []clientv3.Op) error {
	if kv.SpaceCheck == nil {
		return nil
	}
	return kv.SpaceCheck(ops)
}

// Limits of a read-modify-write and of a record's size in bytes.
const (
	txnAttempts   = 8
	MaxRecordSize = 1 << 20
)

// MaxRequestSize bounds the bytes of a transaction in the embedded database.
const MaxRequestSize = 2 << 20

// The space of the embedded database, in bytes. TestDatabaseBudget in package export has the arithmetic.
const (
	// Quota stays below etcd's default of 2 GiB, with which etcd would map 10 GiB.
	Quota = 2000 << 20
	// BackpressureSize is the space in use, including old revisions, above which BackpressureKey is set.
	BackpressureSize = 640 << 20
)

// CallTimeout bounds one call to the database. It is long enough for one that is only slow.
const CallTimeout = 10 * time.Second

// Record is a stored value and the revision at which it was written.
type Record[T any] struct {
	Value    T
	Key      string
	Revision int64

	stored []byte // as it was read
}

// Unchanged is the condition that the record has not been written since it was read.
func (r Record[T]) Unchanged() clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(r.Key), "=", r.Revision)
}

// Absent is the condition that the key does not exist.
func Absent(key string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
}

// Present is the condition that the key exists.
func Present(key string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), ">", 0)
}

// UnchangedSince is the condition that no key under prefix was written after revision. It does not
// detect deletions.
func UnchangedSince(prefix string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(prefix).WithPrefix(), "<", revision+1)
}

// Decode parses a stored JSON value. Its errors wrap ErrDamaged.
func Decode[T any](kv *mvccpb.KeyValue) (Record[T], error) {
	r := Record[T]{Key: string(kv.Key), Revision: kv.ModRevision, stored: kv.Value}
	if err := json.Unmarshal(kv.Value, &r.Value); err != nil {
		return r, fmt.Errorf("record %s: %w: %w", kv.Key, ErrDamaged, err)
	}
	return r, nil
}

// Get returns the record under key, or ErrNotFound.
func Get[T any](ctx context.Context, kv *KV, key string) (Record[T], error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	resp, err := kv.Etcd.Get(ctx, key)
	if err != nil {
		return Record[T]{}, Unavailable(err)
	}
	if len(resp.Kvs) == 0 {
		return Record[T]{}, ErrNotFound
	}
	return Decode[T](resp.Kvs[0])
}

// GetOrEmpty is Get, but returns an absent key as a record with a zero Value and revision 0. For that record, Unchanged
// holds while the key is absent.
func GetOrEmpty[T any](ctx context.Context, kv *KV, key string) (Record[T], error) {
	r, err := Get[T](ctx, kv, key)
	if errors.Is(err, ErrNotFound) {
		return Record[T]{Key: key}, nil
	}
	return r, err
}

// List returns the records under prefix, sorted by key, and the revision of the read.
func List[T any](ctx context.Context, kv *KV, prefix string, opts ...clientv3.OpOption) ([]Record[T], int64, error) {
	resp, err := kv.readPrefix(ctx, prefix, opts...)
	if err != nil {
		return nil, 0, err
	}
	out := make([]Record[T], 0, len(resp.Kvs))
	for _, kv := range resp.Kvs {
		r, err := Decode[T](kv)
		if err != nil {
			return nil, 0, err
		}
		out = append(out, r)
	}
	return out, resp.Header.Revision, nil
}

func (kv *KV) readPrefix(ctx context.Context, prefix string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	resp, err := kv.Etcd.Get(ctx, prefix, append(opts, clientv3.WithPrefix())...)
	if err != nil {
		return nil, Unavailable(err)
	}
	return resp, nil
}

// PutOp returns the operation that stores value as JSON, or ErrFull beyond MaxRecordSize. A record
// that was read is written back by Record.PutOp.
func PutOp(key string, value any) (clientv3.Op, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return clientv3.Op{}, fmt.Errorf("record %s: %w", key, err)
	}
	if len(data) > MaxRecordSize {
		return clientv3.Op{}, fmt.Errorf("record %s: %w: %d bytes, at most %d", key, ErrFull, len(data), MaxRecordSize)
	}
	return clientv3.OpPut(key, string(data)), nil
}

// Commit runs ops in one transaction if all guards hold, and reports whether they did.
func (kv *KV) Commit(ctx context.Context, guards []clientv3.Cmp, ops ...clientv3.Op) (bool, error) {
	if err := kv.CheckSpace(ops); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	began := time.Now()
	resp, err := kv.Etcd.Txn(ctx).If(guards...).Then(ops...).Commit()
	if err != nil {
		return false, Unavailable(err)
	}
	kv.noteLatency(time.Since(began))
	return resp.Succeeded, nil
}

// Put stores value as JSON if all guards hold, and reports whether they did. It keeps nothing of the previous value. A
// record that was read is written back by Record.Save.
func (kv *KV) Put(ctx context.Context, key string, value any, guards ...clientv3.Cmp) (bool, error) {
	op, err := PutOp(key, value)
	if err != nil {
		return false, err
	}
	return kv.Commit(ctx, guards, op)
}

// Save writes the record back if it is Unchanged and all guards hold, and reports whether it did. Like Record.PutOp, it
// preserves unknown fields.
func (r *Record[T]) Save(ctx context.Context, kv *KV, guards ...clientv3.Cmp) (bool, error) {
	op, err := r.PutOp()
	if err != nil {
		return false, err
	}
	return kv.Commit(ctx, append(guards, r.Unchanged()), op)
}

// RetryOnConflict repeats attempt until it commits or fails. After txnAttempts it returns
// ErrConflict.
func RetryOnConflict(attempt func() (committed bool, err error)) error {
	for range txnAttempts {
		if ok, err := attempt(); ok || err != nil {
			return err
		}
	}
	return ErrConflict
}

// Update does a read-modify-write of one record. change may run several times, and may return
// further conditions for the write.
func Update[T any](ctx context.Context, kv *KV, key string, change func(*T) ([]clientv3.Cmp, error)) (T, error) {
	var out T
	err := RetryOnConflict(func() (bool, error) {
		r, err := Get[T](ctx, kv, key)
		if err != nil {
			return false, err
		}
		guards, err := change(&r.Value)
		if err != nil {
			return false, err
		}
		out = r.Value
		return r.Save(ctx, kv, guards...)
	})
	return out, err
}

// Values returns the values of the records.
func Values[T any](stored []Record[T]) []T {
	out := make([]T, len(stored))
	for i := range stored {
		out[i] = stored[i].Value
	}
	return out
}

// Unavailable wraps an error of the etcd client in ErrUnavailable, or returns ErrFull if the quota
// is exhausted. Cancellation and ErrRolledBack pass unchanged.
func Unavailable(err error) error {
	switch {
	case errors.Is(err, context.Canceled), errors.Is(err, ErrRolledBack):
		return err
	case errors.Is(err, rpctypes.ErrNoSpace):
		return fmt.Errorf("%w: the cluster database has used up its space; old revisions are being removed: try "+
			"again in a few seconds", ErrFull)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

// CreatedAt is the condition that the key exists and was created at revision, or for 0 is absent.
func CreatedAt(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), "=", revision)
}

// PutOpWith is PutOp with options, such as a lease.
func PutOpWith(key string, value any, opts ...clientv3.OpOption) (clientv3.Op, error) {
	op, err := PutOp(key, value)
	if err != nil {
		return op, err
	}
	return clientv3.OpPut(key, string(op.ValueBytes()), opts...), nil
}

// WatchPrefix calls fn now and after every change under prefix.
func (kv *KV) WatchPrefix(ctx context.Context, prefix string, fn func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watch := kv.Etcd.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	for resp := range watch {
		if err := resp.Err(); err != nil {
			return fmt.Errorf("cluster: watch: %w", Unavailable(err))
		}
		if !resp.Created && len(resp.Events) == 0 {
			continue
		}
		if err := fn(); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return fmt.Errorf("cluster: watch: %w", ErrUnavailable)
}

// NewID returns 64 random bits in hex; rand.Read never fails.
func NewID() string {
	var b [8]byte
	_, _ = rand.Read(b[:])
	return hex.EncodeToString(b[:])
}
