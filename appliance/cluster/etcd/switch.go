package etcd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// ClientSwitch routes calls to the current etcd client: the local member, or the voters over the
// network. While there is none, calls block until their context ends. Watches resume on the next
// client where they stopped.
type ClientSwitch struct {
	mu       sync.Mutex // guards what follows
	client   *clientv3.Client
	database uint64        // incremented when a different database follows
	changes  uint64        // number of calls of Set
	changed  chan struct{} // closed at the next change
	closed   bool
}

// NewClientSwitch returns a switch without a client.
func NewClientSwitch() *ClientSwitch { return &ClientSwitch{changed: make(chan struct{})} }

// Set makes client the current one; nil makes calls block. If another is true, a different database
// follows and existing watches end.
func (x *ClientSwitch) Set(client *clientv3.Client, another bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closed {
		return
	}
	x.client = client
	x.changes++
	if another {
		x.database++
	}
	close(x.changed)
	x.changed = make(chan struct{})
}

// Close fails all blocked and future calls.
func (x *ClientSwitch) Close() {
	x.Set(nil, true)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.closed = true
	close(x.changed)
	x.changed = make(chan struct{})
}

// get waits for a client and returns it with the number of its database.
func (x *ClientSwitch) get(ctx context.Context) (*clientv3.Client, uint64, error) {
	for {
		x.mu.Lock()
		client, database, changed, closed := x.client, x.database, x.changed, x.closed
		x.mu.Unlock()
		switch {
		case closed:
			return nil, 0, fmt.Errorf("%w: it is closed", store.ErrUnavailable)
		case client != nil:
			return client, database, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, 0, ctx.Err()
		}
	}
}

// nextChange returns a channel that is closed at the next change of client.
func (x *ClientSwitch) nextChange() <-chan struct{} {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.changed
}

// Generation returns a number that changes with the client.
func (x *ClientSwitch) Generation() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.changes
}

// IsCurrent reports whether calls go to client.
func (x *ClientSwitch) IsCurrent(client *clientv3.Client) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.client == client
}

// NewSwitchedClient returns a client whose calls go through x. Closing it closes no other client.
func NewSwitchedClient(ctx context.Context, x *ClientSwitch) *clientv3.Client {
	c := clientv3.NewCtxClient(context.WithoutCancel(ctx))
	c.KV, c.Lease, c.Watcher = switchedKV{x}, switchedLease{x}, switchedWatcher{x}
	c.Cluster, c.Maintenance = switchedCluster{x}, switchedMaintenance{x}
	return c
}

// withClient runs one call on the current client.
func withClient[T any](ctx context.Context, x *ClientSwitch, call func(*clientv3.Client) (T, error)) (T, error) {
	c, _, err := x.get(ctx)
	if err != nil {
		var none T
		return none, err
	}
	return call(c)
}

// These are the limits of etcd's network client.
const (
	maxReadTries = 100
	readPause    = 25 * time.Millisecond
)

// readWithClient is withClient for a call that changes nothing. A member fails the reads in progress when it learns
// of a new leader, and expects the client to repeat them. The network client does so, but the in-process client does not.
func readWithClient[T any](ctx context.Context, x *ClientSwitch, read func(*clientv3.Client) (T, error)) (T, error) {
	for tries := 1; ; tries++ {
		out, err := withClient(ctx, x, read)
		if !errors.Is(err, rpctypes.ErrLeaderChanged) || tries == maxReadTries || clock.Sleep(ctx, readPause) != nil {
			return out, err
		}
	}
}

type switchedKV struct{ x *ClientSwitch }

// Put implements clientv3.KV.
func (s switchedKV) Put(ctx context.Context, key, val string, opts ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.PutResponse, error) { return c.Put(ctx, key, val, opts...) })
}

// Get implements clientv3.KV.
func (s switchedKV) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return readWithClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.GetResponse, error) { return c.Get(ctx, key, opts...) })
}

// GetStream implements clientv3.KV.
func (s switchedKV) GetStream(ctx context.Context, key string, opts ...clientv3.OpOption) (clientv3.GetStreamChan, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (clientv3.GetStreamChan, error) { return c.GetStream(ctx, key, opts...) })
}

// Delete implements clientv3.KV.
func (s switchedKV) Delete(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.DeleteResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.DeleteResponse, error) { return c.Delete(ctx, key, opts...) })
}

// Compact implements clientv3.KV.
func (s switchedKV) Compact(ctx context.Context, rev int64, opts ...clientv3.CompactOption) (*clientv3.CompactResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.CompactResponse, error) { return c.Compact(ctx, rev, opts...) })
}

// Do implements clientv3.KV.
func (s switchedKV) Do(ctx context.Context, op clientv3.Op) (clientv3.OpResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (clientv3.OpResponse, error) { return c.Do(ctx, op) })
}

// Txn implements clientv3.KV.
func (s switchedKV) Txn(ctx context.Context) clientv3.Txn {
	c, _, err := s.x.get(ctx)
	if err != nil {
		return failedTxn{err}
	}
	return c.Txn(ctx)
}

// failedTxn is a transaction for which there is no client.
type failedTxn struct{ err error }

// If implements clientv3.Txn.
func (t failedTxn) If(...clientv3.Cmp) clientv3.Txn { return t }

// Then implements clientv3.Txn.
func (t failedTxn) Then(...clientv3.Op) clientv3.Txn { return t }

// Else implements clientv3.Txn.
func (t failedTxn) Else(...clientv3.Op) clientv3.Txn { return t }

// Commit implements clientv3.Txn.
func (t failedTxn) Commit() (*clientv3.TxnResponse, error) { return nil, t.err }

type switchedLease struct{ x *ClientSwitch }

// Grant implements clientv3.Lease.
func (s switchedLease) Grant(ctx context.Context, ttl int64) (*clientv3.LeaseGrantResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.LeaseGrantResponse, error) { return c.Grant(ctx, ttl) })
}

// Revoke implements clientv3.Lease.
func (s switchedLease) Revoke(ctx context.Context, id clientv3.LeaseID) (*clientv3.LeaseRevokeResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.LeaseRevokeResponse, error) { return c.Revoke(ctx, id) })
}

// TimeToLive implements clientv3.Lease.
func (s switchedLease) TimeToLive(ctx context.Context, id clientv3.LeaseID, opts ...clientv3.LeaseOption) (*clientv3.LeaseTimeToLiveResponse, error) {
	return readWithClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.LeaseTimeToLiveResponse, error) {
		return c.TimeToLive(ctx, id, opts...)
	})
}

// Leases implements clientv3.Lease.
func (s switchedLease) Leases(ctx context.Context) (*clientv3.LeaseLeasesResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.LeaseLeasesResponse, error) { return c.Leases(ctx) })
}

// KeepAlive implements clientv3.Lease. Its channel ends when the client changes.
func (s switchedLease) KeepAlive(ctx context.Context, id clientv3.LeaseID) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
		return c.KeepAlive(ctx, id)
	})
}

// KeepAliveOnce implements clientv3.Lease.
func (s switchedLease) KeepAliveOnce(ctx context.Context, id clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	return withClient(ctx, s.x, func(c *clientv3.Client) (*clientv3.LeaseKeepAliveResponse, error) { return c.KeepAliveOnce(ctx, id) })
}

// Close implements clientv3.Lease. The owner of the switch closes the underlying clients.
func (switchedLease) Close() error { return nil }

type switchedWatcher struct{ x *ClientSwitch }

// Watch implements clientv3.Watcher. The channel is closed when ctx ends, the watch fails or the
// node changes to another database.
func (s switchedWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	w := &switchedWatch{x: s.x, key: key, opts: opts, out: make(chan clientv3.WatchResponse)}
	c, database, err := s.x.get(ctx)
	if err != nil {
		close(w.out)
		return w.out
	}
	w.database = database
	op := clientv3.OpGet(key, opts...)
	w.wantsCreated, w.next = op.IsCreatedNotify(), op.Rev()
	one, cancel := context.WithCancel(ctx)
	first := w.startOn(one, c)
	go w.run(ctx, c, first, cancel)
	return w.out
}

// RequestProgress implements clientv3.Watcher.
func (s switchedWatcher) RequestProgress(ctx context.Context) error {
	_, err := withClient(ctx, s.x, func(c *clientv3.Client) (struct{}, error) { return struct{}{}, c.RequestProgress(ctx) })
	return err
}

// Close implements clientv3.Watcher. The owner of the switch closes the underlying clients.
func (switchedWatcher) Close() error { return nil }

// switchedWatch is one watch that outlives a change of the client.
type switchedWatch struct {
	x            *ClientSwitch
	key          string
	opts         []clientv3.OpOption
	database     uint64
	next         int64 // revision at which to resume; 0 until it is known
	wantsCreated bool
	out          chan clientv3.WatchResponse
}

func (w *switchedWatch) startOn(ctx context.Context, c *clientv3.Client) clientv3.WatchChan {
	opts := append([]clientv3.OpOption{}, w.opts...)
	opts = append(opts, clientv3.WithCreatedNotify())
	if w.next > 0 {
		opts = append(opts, clientv3.WithRev(w.next))
	}
	return c.Watch(ctx, w.key, opts...)
}

func (w *switchedWatch) run(ctx context.Context, c *clientv3.Client, in clientv3.WatchChan, cancel context.CancelFunc) {
	defer close(w.out)
	for {
		more := w.forward(ctx, c, in)
		cancel()
		if !more {
			return
		}
		next, database, err := w.x.get(ctx)
		if err != nil || database != w.database {
			return
		}
		var one context.Context
		one, cancel = context.WithCancel(ctx)
		c, in = next, w.startOn(one, next)
	}
}

// forward copies responses until the watch ends, and reports whether to resume it on another
// client. It does not wait for the old client to fail, because a voter whose machine is gone sends
// no error.
func (w *switchedWatch) forward(ctx context.Context, c *clientv3.Client, in clientv3.WatchChan) bool {
	for {
		changed := w.x.nextChange()
		if !w.x.IsCurrent(c) {
			return ctx.Err() == nil
		}
		select {
		case resp, ok := <-in:
			if !ok {
				return ctx.Err() == nil && !w.x.IsCurrent(c)
			}
			if resp.Err() != nil && resp.CompactRevision == 0 && ctx.Err() == nil && !w.x.IsCurrent(c) {
				return true
			}
			if !w.send(ctx, &resp) {
				return false
			}
		case <-changed:
		case <-ctx.Done(): // a dead member never closes its watches
			return false
		}
	}
}

func (w *switchedWatch) send(ctx context.Context, resp *clientv3.WatchResponse) bool {
	w.advance(resp)
	if resp.Created && len(resp.Events) == 0 && resp.Err() == nil && !w.wantsCreated {
		return true
	}
	select {
	case w.out <- *resp:
		return true
	case <-ctx.Done():
		return false
	}
}

// advance updates the revision at which to resume. The header's revision counts only in a response
// without events; otherwise it may be ahead of events still to come.
func (w *switchedWatch) advance(resp *clientv3.WatchResponse) {
	seen := int64(0)
	switch n := len(resp.Events); {
	case resp.Err() != nil || resp.Header == nil:
	case n > 0:
		seen = resp.Events[n-1].Kv.ModRevision
	case resp.IsProgressNotify(), resp.Created && w.next == 0:
		seen = resp.Header.Revision
	}
	if seen > 0 {
		w.next = max(w.next, seen+1)
	}
}
