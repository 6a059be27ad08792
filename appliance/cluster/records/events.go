package records

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
)

// The log keeps MaxEvents and is trimmed in steps, so that a trim is rare.
const (
	MaxEvents = 4096
	trimStep  = 100 // below etcd's 128 operations per transaction
)

// Append sets the event's Time and Node and adds it to the log.
func (c *Catalog) Append(ctx context.Context, e Event) error {
	e.Time = time.Now().UTC()
	return c.AppendOnce(ctx, store.NewID(), e)
}

// AppendOnce sets the event's Node and adds it to the log, unless that has one with the ID.
func (c *Catalog) AppendOnce(ctx context.Context, id string, e Event) error {
	e.Node = c.kv.Node
	if _, err := c.kv.Put(ctx, store.EventKeys+id, &e, store.Absent(store.EventKeys+id)); err != nil {
		return fmt.Errorf("cluster: append event: %w", err)
	}
	if !c.mayNeedTrim(ctx) {
		return nil
	}
	return c.trim(ctx)
}

// eventCount is the length of the log at a revision.
type eventCount struct{ events, revision int64 }

// mayNeedTrim spares most appends a count of the whole log: each revision adds at most one event.
func (c *Catalog) mayNeedTrim(ctx context.Context) bool {
	last := c.eventCount.Load()
	if last == nil {
		return true
	}
	resp, err := c.kv.Etcd.Get(ctx, store.EventKeys) // no such key; this reads only the revision
	if err != nil {
		return true
	}
	added := resp.Header.Revision - last.revision
	return added < 0 || last.events+added >= MaxEvents+trimStep
}

// trim drops the oldest events beyond MaxEvents, trimStep at a time.
func (c *Catalog) trim(ctx context.Context) error {
	resp, err := c.kv.Etcd.Get(ctx, store.EventKeys, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return fmt.Errorf("cluster: trim events: %w", store.Unavailable(err))
	}
	c.eventCount.Store(&eventCount{resp.Count, resp.Header.Revision})
	if resp.Count < MaxEvents+trimStep {
		return nil
	}
	old, err := c.kv.Etcd.Get(ctx, store.EventKeys, clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithLimit(trimStep),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	if err != nil {
		return fmt.Errorf("cluster: trim events: %w", store.Unavailable(err))
	}
	if old.Count < MaxEvents+trimStep {
		return nil // another writer has trimmed the log meanwhile
	}
	ops := make([]clientv3.Op, len(old.Kvs))
	for i, kv := range old.Kvs {
		ops[i] = clientv3.OpDelete(string(kv.Key))
	}
	_, err = c.kv.Commit(ctx, nil, ops...)
	return err
}

// Events returns the log, oldest first, and the revision to follow it from.
func (c *Catalog) Events(ctx context.Context) ([]Event, int64, error) {
	stored, revision, err := store.List[Event](ctx, c.kv, store.EventKeys)
	if err != nil {
		return nil, 0, fmt.Errorf("cluster: events: %w", err)
	}
	slices.SortFunc(stored, func(a, b store.Record[Event]) int { return int(a.Revision - b.Revision) })
	for i := range stored {
		stored[i].Value.Revision = stored[i].Revision
	}
	return store.Values(stored), revision, nil
}

// Follow calls fn for every event after revision until ctx ends or fn fails.
func (c *Catalog) Follow(ctx context.Context, revision int64, fn func(Event) error) error {
	return followLog(ctx, c.kv, store.EventKeys, revision, func(r store.Record[Event]) error {
		r.Value.Revision = r.Revision
		return fn(r.Value)
	})
}

// followLog calls fn for every record that is written under prefix after revision.
func followLog[T any](ctx context.Context, kv *store.KV, prefix string, revision int64, fn func(store.Record[T]) error) error {
	report := func(r store.Record[T]) error {
		revision = r.Revision
		return fn(r)
	}
	for {
		if err := watchLog(ctx, kv, prefix, revision, report); !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		// The history is gone, but the log still has the records, unless they were trimmed.
		missed, now, err := store.List[T](ctx, kv, prefix, clientv3.WithMinModRev(revision+1),
			clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortAscend))
		if err != nil {
			return fmt.Errorf("cluster: follow events: %w", err)
		}
		for _, r := range missed {
			if err := fn(r); err != nil {
				return err
			}
		}
		revision = now
	}
}

// watchLog is followLog for the duration of one watch.
func watchLog[T any](
	ctx context.Context, kv *store.KV, prefix string, revision int64, fn func(store.Record[T]) error,
) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	for resp := range kv.Etcd.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision+1), clientv3.WithFilterDelete()) {
		if err := resp.Err(); err != nil {
			return fmt.Errorf("cluster: follow events: %w", store.Unavailable(err))
		}
		for _, e := range resp.Events {
			r, err := store.Decode[T](e.Kv)
			if err != nil {
				return fmt.Errorf("cluster: follow events: %w", err)
			}
			if err := fn(r); err != nil {
				return err
			}
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return fmt.Errorf("cluster: follow events: %w", store.ErrUnavailable)
}
