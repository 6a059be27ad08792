package store

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// ListCache lists the records under one prefix, and fetches only the records that have changed since its last list.
// Every list asks the database for those changes with a linearizable read, so the result is as current as the result
// of List. It is safe for concurrent use.
type ListCache[T any] struct {
	prefix string
	clone  func(T) T
	last   atomic.Pointer[cachedList[T]]
}

// cachedList is the content of a prefix at one revision. It is never modified.
type cachedList[T any] struct {
	records    []*Record[T] // sorted by key
	revision   int64        // 0: nothing was read yet
	generation uint64       // see KV.Generation
}

// maxSingleReads is the number of changed records above which one read of the prefix replaces a read for each record.
const maxSingleReads = 4

// errCacheUnusable means that the changes since the cached revision cannot be determined.
var errCacheUnusable = errors.New("the cached list is unusable")

// NewListCache returns an empty cache. clone must make a deep copy, since callers may modify what they get.
func NewListCache[T any](prefix string, clone func(T) T) *ListCache[T] {
	c := &ListCache[T]{prefix: prefix, clone: clone}
	c.last.Store(&cachedList[T]{})
	return c
}

// List returns copies of the records, sorted by key, and the revision of the read.
func (c *ListCache[T]) List(ctx context.Context, kv *KV) ([]Record[T], int64, error) {
	shared, revision, err := c.Shared(ctx, kv)
	if err != nil {
		return nil, 0, err
	}
	out := make([]Record[T], len(shared))
	for i, r := range shared {
		out[i] = *r
		out[i].Value = c.clone(r.Value)
	}
	return out, revision, nil
}

// Shared is List without the copies. The caller must not modify the slice or the records. If two calls return the same
// pointer, that record has not changed between them.
func (c *ListCache[T]) Shared(ctx context.Context, kv *KV) ([]*Record[T], int64, error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	last := c.last.Load()
	next, err := c.readChanges(ctx, kv, last)
	if errors.Is(err, errCacheUnusable) || errors.Is(err, rpctypes.ErrCompacted) || kv.generation() != last.generation {
		next, err = c.readAll(ctx, kv, last)
	}
	if err != nil {
		return nil, 0, err
	}
	for !c.last.CompareAndSwap(last, next) {
		last = c.last.Load()
		if last.generation == next.generation && last.revision >= next.revision {
			break
		}
	}
	return next.records, next.revision, nil
}

// Latest is Shared without a read, if the cache has a list of this database. The result is at least as current as
// every list that has returned before.
func (c *ListCache[T]) Latest(ctx context.Context, kv *KV) ([]*Record[T], int64, error) {
	if last := c.last.Load(); last.revision != 0 && last.generation == kv.generation() {
		return last.records, last.revision, nil
	}
	return c.Shared(ctx, kv)
}

// readAll reads the whole prefix, and decodes the records that differ from last.
func (c *ListCache[T]) readAll(ctx context.Context, kv *KV, last *cachedList[T]) (*cachedList[T], error) {
	next := &cachedList[T]{generation: kv.generation()}
	resp, err := kv.readPrefix(ctx, c.prefix)
	if err != nil {
		return nil, err
	}
	next.revision = resp.Header.Revision
	next.records, err = withEntries(onlyKeys(last.records, resp.Kvs), resp.Kvs)
	return next, err
}

// readChanges brings last up to date. Its first read asks only for keys, which etcd takes from its index in memory.
// That read fixes the revision for the other reads.
//
// A deleted key has no revision to filter by. But the cached and the changed keys together include every existing key,
// so nothing was deleted exactly if their number equals the count of the prefix, which ignores the filter.
func (c *ListCache[T]) readChanges(ctx context.Context, kv *KV, last *cachedList[T]) (*cachedList[T], error) {
	if last.revision == 0 || kv.generation() != last.generation {
		return nil, errCacheUnusable
	}
	changed, err := kv.readPrefix(ctx, c.prefix, clientv3.WithKeysOnly(), clientv3.WithMinModRev(last.revision+1))
	if err != nil {
		return nil, err
	}
	next := &cachedList[T]{revision: changed.Header.Revision, generation: last.generation}
	if next.revision < last.revision {
		return nil, errCacheUnusable
	}
	entries, err := c.readValues(ctx, kv, changed.Kvs, last.revision, next.revision)
	if err != nil {
		return nil, err
	}
	if next.records, err = withEntries(last.records, entries); err != nil || int64(len(next.records)) == changed.Count {
		return next, err
	}
	remaining, err := kv.readPrefix(ctx, c.prefix, clientv3.WithKeysOnly(), clientv3.WithRev(next.revision))
	if err != nil {
		return nil, err
	}
	next.records = onlyKeys(next.records, remaining.Kvs)
	if len(next.records) != len(remaining.Kvs) {
		return nil, errCacheUnusable
	}
	return next, nil
}

// readValues reads the keys that have changed after the revision since, as they were at the revision at.
func (c *ListCache[T]) readValues(
	ctx context.Context, kv *KV, keys []*mvccpb.KeyValue, since, at int64,
) (entries []*mvccpb.KeyValue, err error) {
	if len(keys) > maxSingleReads {
		resp, err := kv.readPrefix(ctx, c.prefix, clientv3.WithMinModRev(since+1), clientv3.WithRev(at))
		if err != nil {
			return nil, err
		}
		return resp.Kvs, nil
	}
	for _, k := range keys {
		resp, err := kv.Etcd.Get(ctx, string(k.Key), clientv3.WithRev(at))
		if err != nil {
			return nil, Unavailable(err)
		}
		entries = append(entries, resp.Kvs...)
	}
	return entries, nil
}

// withEntries returns records with the entries added or replaced. Both are sorted by key, and neither is modified.
func withEntries[T any](records []*Record[T], entries []*mvccpb.KeyValue) ([]*Record[T], error) {
	if len(entries) == 0 {
		return records, nil
	}
	out := make([]*Record[T], 0, len(records)+len(entries))
	for _, entry := range entries {
		i, found := Search(records, string(entry.Key))
		out = append(out, records[:i]...)
		records = records[i:]
		if found && records[0].isDecodedFrom(entry) {
			continue
		}
		if found {
			records = records[1:]
		}
		r, err := Decode[T](entry)
		if err != nil {
			return nil, err
		}
		out = append(out, &r)
	}
	return append(out, records...), nil
}

// onlyKeys returns the records whose keys are among the entries.
func onlyKeys[T any](records []*Record[T], entries []*mvccpb.KeyValue) []*Record[T] {
	out := make([]*Record[T], 0, len(entries))
	for _, entry := range entries {
		if i, found := Search(records, string(entry.Key)); found {
			out = append(out, records[i])
		}
	}
	return out
}

// Search finds a key in records that are sorted by key, as slices.BinarySearch does.
func Search[T any](records []*Record[T], key string) (int, bool) {
	return slices.BinarySearchFunc(records, key, func(r *Record[T], key string) int { return cmp.Compare(r.Key, key) })
}

// isDecodedFrom compares the bytes too, since a restored database can use a revision again.
func (r *Record[T]) isDecodedFrom(entry *mvccpb.KeyValue) bool {
	return r.Revision == entry.ModRevision && bytes.Equal(r.stored, entry.Value)
}
