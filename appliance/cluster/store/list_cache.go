package store

import (
	"bytes"
	"context"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// ListCache lists the records under one prefix, and decodes only the records that have changed since its last list.
// Every list still reads the database, so the result is as current as that of List. It is safe for concurrent use.
type ListCache[T any] struct {
	prefix string
	clone  func(T) T
	last   atomic.Pointer[[]*Record[T]] // sorted by key, and never modified
}

// NewListCache returns an empty cache. clone must make a deep copy, since callers may modify what they get.
func NewListCache[T any](prefix string, clone func(T) T) *ListCache[T] {
	c := &ListCache[T]{prefix: prefix, clone: clone}
	c.last.Store(new([]*Record[T]))
	return c
}

// List returns the records, sorted by key, and the revision of the read.
func (c *ListCache[T]) List(ctx context.Context, kv *KV) ([]Record[T], int64, error) {
	resp, err := kv.readPrefix(ctx, c.prefix)
	if err != nil {
		return nil, 0, err
	}
	known := *c.last.Load()
	decoded := make([]*Record[T], len(resp.Kvs))
	out := make([]Record[T], len(resp.Kvs))
	for i, entry := range resp.Kvs {
		for len(known) > 0 && known[0].Key < string(entry.Key) {
			known = known[1:]
		}
		if len(known) > 0 && known[0].isDecodedFrom(entry) {
			decoded[i] = known[0]
		} else {
			r, err := Decode[T](entry)
			if err != nil {
				return nil, 0, err
			}
			decoded[i] = &r
		}
		out[i] = *decoded[i]
		out[i].Value = c.clone(out[i].Value)
	}
	c.last.Store(&decoded)
	return out, resp.Header.Revision, nil
}

// isDecodedFrom compares the bytes too, since a restored database can use a revision again.
func (r *Record[T]) isDecodedFrom(entry *mvccpb.KeyValue) bool {
	return r.Key == string(entry.Key) && r.Revision == entry.ModRevision && bytes.Equal(r.stored, entry.Value)
}
