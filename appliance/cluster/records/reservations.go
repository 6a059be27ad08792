package records

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// Reservations is the record of a unit's SCSI reservations, with its revision for compare-and-swap.
// The revision is 0 if there is no record.
type Reservations struct {
	Blob     []byte
	Revision int64
}

// LoadReservations returns the record of a logical unit, named by its NAA designator; Blob is nil
// if there is none.
func (c *Catalog) LoadReservations(ctx context.Context, naa string) (Reservations, error) {
	r, err := store.GetOrEmpty[[]byte](ctx, c.kv, store.ReservationKeys+naa)
	if err != nil {
		return Reservations{}, fmt.Errorf("cluster: reservations of %s: %w", naa, err)
	}
	return Reservations{r.Value, r.Revision}, nil
}

// ReservationRevisions returns the revision of each record, by NAA designator. It reads only the database's index.
func (c *Catalog) ReservationRevisions(ctx context.Context) (map[string]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := c.kv.Etcd.Get(ctx, store.ReservationKeys, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, fmt.Errorf("cluster: reservations: %w", store.Unavailable(err))
	}
	revisions := make(map[string]int64, len(resp.Kvs))
	for _, kv := range resp.Kvs {
		revisions[strings.TrimPrefix(string(kv.Key), store.ReservationKeys)] = kv.ModRevision
	}
	return revisions, nil
}

// maxConcurrentPages bounds the reads that one call of ReadReservations has in progress.
const maxConcurrentPages = 8

// ReadReservations calls fn, on several goroutines, with each existing record of the named units as it arrives.
// After a failure it completes the reads in progress and starts no others.
func (c *Catalog) ReadReservations(ctx context.Context, naas []string, fn func(naa string, r Reservations)) error {
	keys := make([]string, len(naas))
	for i, naa := range naas {
		keys[i] = store.ReservationKeys + naa
	}
	report := func(kv *mvccpb.KeyValue) error {
		r, err := store.Decode[[]byte](kv)
		if err == nil {
			fn(strings.TrimPrefix(r.Key, store.ReservationKeys), Reservations{r.Value, r.Revision})
		}
		return err
	}
	reads, running := errgroup.WithContext(ctx)
	reads.SetLimit(maxConcurrentPages)
	for page := range slices.Chunk(keys, recordsPerPage) {
		reads.Go(func() error {
			if err := running.Err(); err != nil {
				return store.Unavailable(err)
			}
			return c.readInPages(ctx, page, report)
		})
	}
	if err := reads.Wait(); err != nil {
		return fmt.Errorf("cluster: reservations: %w", err)
	}
	return nil
}

// recordsPerPage bounds one read. A record takes up to store.MaxRecordSize.
const recordsPerPage = 16

// readInPages calls fn with the newest value of each key that still exists. It names the keys, because etcd loads all
// values of a range before it filters them by revision.
func (c *Catalog) readInPages(ctx context.Context, keys []string, fn func(*mvccpb.KeyValue) error) error {
	for page := range slices.Chunk(keys, recordsPerPage) {
		found, err := c.readPage(ctx, page)
		if err != nil {
			return err
		}
		for _, kv := range found {
			if err := fn(kv); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *Catalog) readPage(ctx context.Context, keys []string) (found []*mvccpb.KeyValue, err error) {
	reads := make([]clientv3.Op, len(keys))
	for i, key := range keys {
		reads[i] = clientv3.OpGet(key)
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := c.kv.Etcd.Txn(ctx).Then(reads...).Commit()
	for errors.Is(err, rpctypes.ErrLeaderChanged) && clock.Sleep(ctx, store.RereadPause) == nil {
		resp, err = c.kv.Etcd.Txn(ctx).Then(reads...).Commit() // the client repeats no transaction
	}
	if err != nil {
		return nil, store.Unavailable(err)
	}
	for _, r := range resp.Responses {
		found = append(found, r.GetResponseRange().Kvs...)
	}
	return found, nil
}

// SwapReservations durably stores a unit's record if its revision still equals old, and returns the
// new revision. ErrConflict means that another node has changed it; after ErrUnavailable the
// outcome is unknown. In both cases the caller must load it again. After ErrFull nothing is stored.
func (c *Catalog) SwapReservations(ctx context.Context, naa string, old int64, blob []byte) (int64, error) {
	key := store.ReservationKeys + naa
	op, err := store.PutOp(key, blob)
	if err != nil {
		return 0, fmt.Errorf("cluster: save reservations of %s: %w", naa, err)
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	resp, err := c.kv.Etcd.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(key), "=", old), store.Absent(store.BackpressureKey)).
		Then(op).Else(clientv3.OpGet(store.BackpressureKey)).Commit()
	switch {
	case errors.Is(err, rpctypes.ErrNoSpace):
		return c.outcomeWhenFull(ctx, naa, old, blob)
	case err != nil:
		return 0, fmt.Errorf("cluster: save reservations of %s: %w", naa, store.Unavailable(err))
	case !resp.Succeeded && resp.Responses[0].GetResponseRange().Count > 0:
		return 0, fmt.Errorf("cluster: save reservations of %s: %w: the database awaits a compaction", naa, store.ErrFull)
	case !resp.Succeeded:
		return 0, fmt.Errorf("cluster: save reservations of %s: %w", naa, store.ErrConflict)
	}
	return resp.Header.Revision, nil
}

// outcomeWhenFull returns the result of a swap that has met the quota. etcd may apply the request that exceeds the
// quota, although it returns an error.
func (c *Catalog) outcomeWhenFull(ctx context.Context, naa string, old int64, blob []byte) (int64, error) {
	stored, err := c.LoadReservations(ctx, naa)
	switch {
	case err != nil:
		return 0, err
	case stored.Revision == old:
		err = store.Unavailable(rpctypes.ErrNoSpace)
	case bytes.Equal(stored.Blob, blob):
		return stored.Revision, nil
	default:
		err = store.ErrUnavailable // it may have been stored and replaced
	}
	return 0, fmt.Errorf("cluster: save reservations of %s: %w", naa, err)
}

// WatchReservations calls fn with every existing record and then with each change, including this
// node's, until ctx ends. A deleted record has a nil blob and the revision of its deletion. fn may
// see a record twice, but never an older one after a newer one.
func (c *Catalog) WatchReservations(ctx context.Context, fn func(naa string, blob []byte, revision int64)) error {
	w := reservationWatch{c: c, fn: fn, seen: map[string]int64{}}
	for {
		var revision int64
		err := c.kv.Retry(ctx, func(ctx context.Context) (err error) {
			revision, err = w.read(ctx)
			return err
		})
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			return fmt.Errorf("cluster: watch reservations: %w", err)
		}
		if err := w.follow(ctx, revision); err != nil {
			return fmt.Errorf("cluster: watch reservations: %w", err)
		}
		if clock.Sleep(ctx, store.RereadPause) != nil {
			return ctx.Err()
		}
	}
}

// reservationWatch tracks the last revision of each record that was reported to fn.
type reservationWatch struct {
	c    *Catalog
	fn   func(naa string, blob []byte, revision int64)
	seen map[string]int64
}

// read reports the records that have changed or disappeared. Of the other records it reads only the keys, so
// the next attempt continues where a failed attempt has stopped.
func (w *reservationWatch) read(ctx context.Context) (int64, error) {
	resp, err := w.c.kv.Etcd.Get(ctx, store.ReservationKeys, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return 0, store.Unavailable(err)
	}
	there := map[string]bool{}
	var missed []string
	for _, kv := range resp.Kvs {
		there[string(kv.Key)] = true
		if kv.ModRevision > w.seen[string(kv.Key)] {
			missed = append(missed, string(kv.Key))
		}
	}
	for key := range w.seen {
		if !there[key] {
			delete(w.seen, key)
			w.fn(strings.TrimPrefix(key, store.ReservationKeys), nil, resp.Header.Revision)
		}
	}
	err = w.c.readInPages(ctx, missed, func(kv *mvccpb.KeyValue) error { return w.report(kv, false) })
	return resp.Header.Revision, err
}

func (w *reservationWatch) report(kv *mvccpb.KeyValue, deleted bool) error {
	key := string(kv.Key)
	if kv.ModRevision <= w.seen[key] {
		return nil
	}
	naa := strings.TrimPrefix(key, store.ReservationKeys)
	if deleted {
		delete(w.seen, key)
		w.fn(naa, nil, kv.ModRevision)
		return nil
	}
	r, err := store.Decode[[]byte](kv)
	if err != nil {
		return err
	}
	w.seen[key] = kv.ModRevision
	w.fn(naa, r.Value, r.Revision)
	return nil
}

// follow reports changes until the watch ends for any reason. It fails only on a damaged record.
func (w *reservationWatch) follow(ctx context.Context, revision int64) error {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), store.RereadEvery)
	defer cancel()
	for resp := range w.c.kv.Etcd.Watch(ctx, store.ReservationKeys, clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
		if resp.Err() != nil {
			return nil // the caller restarts from a full read
		}
		for _, e := range resp.Events {
			if err := w.report(e.Kv, e.Type == mvccpb.Event_DELETE); err != nil {
				return err
			}
		}
	}
	return nil
}

// SweepReservations deletes the records of logical units that are mapped nowhere any more.
func (c *Catalog) SweepReservations(ctx context.Context) error {
	targets, revision, err := c.targets.List(ctx, c.kv)
	if err != nil {
		return fmt.Errorf("cluster: sweep reservations: %w", err)
	}
	mapped := map[string]bool{}
	for _, t := range targets {
		for _, l := range t.Value.LUNs {
			mapped[l.NAA] = true
		}
	}
	resp, err := c.kv.Etcd.Get(ctx, store.ReservationKeys, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("cluster: sweep reservations: %w", store.Unavailable(err))
	}
	for _, kv := range resp.Kvs {
		if mapped[strings.TrimPrefix(string(kv.Key), store.ReservationKeys)] {
			continue
		}
		if _, err := c.kv.Commit(ctx, []clientv3.Cmp{store.UnchangedSince(store.TargetKeys, revision)}, clientv3.OpDelete(string(kv.Key))); err != nil {
			return fmt.Errorf("cluster: sweep reservations: %w", err)
		}
	}
	return nil
}
