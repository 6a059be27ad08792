package mux

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

// DataPath carries a volume's redirected I/O to one coordinator. It has the methods and errors of nbd.DataPath, and is
// also a protocol.Sender.
type DataPath struct {
	client   *Client
	peer     *peer
	opts     nbd.DataPathOptions
	fallback *nbd.DataPath
	onlyNBD  atomic.Bool // the peer has refused the upgrade
	closed   atomic.Bool
	used     [MaxLinks]int64 // of the window on each connection; only that connection's lane uses it

	mu      sync.RWMutex // guards streams
	streams map[imageKey]*stream
}

type imageKey struct {
	image protocol.ImageID
	epoch uint64
}

// DataPath returns a data path to a node. serverID names that node and its incarnation.
// Connections and Window of o apply only to NBD.
func (c *Client) DataPath(serverID string, o nbd.DataPathOptions) (*DataPath, error) {
	if o.TLS == nil {
		return nil, fmt.Errorf("mux: a data path needs TLS: %w", unix.EINVAL)
	}
	fallback, err := nbd.NewDataPath(o)
	if err != nil {
		return nil, err
	}
	return &DataPath{
		client: c, peer: c.acquire(peerKey{serverID, o.Address, o.Incarnation}), opts: fallback.Options(), fallback: fallback,
		streams: map[imageKey]*stream{},
	}, nil
}

// pendingRequest is a request on its way through a stream.
type pendingRequest struct {
	*protocol.Request
	kind   frameKind
	length int  // of the range
	origin lane // gets the result; nil for a blocking call
	stream *stream
	err    error

	enqueueFn, deliverFn func()
}

func newPendingRequest(r *protocol.Request) *pendingRequest {
	req := &pendingRequest{Request: r}
	req.enqueueFn = func() { req.stream.enqueue(req) }
	req.deliverFn = func() { req.Owner.Done(req.err) }
	return req
}

// finish delivers the result. The request must not be used afterwards.
func (req *pendingRequest) finish(err error) {
	req.err = err
	req.stream = nil
	if req.origin == nil || !post(req.origin, req.deliverFn) {
		req.deliverFn()
	}
}

// Send implements protocol.Sender.
func (d *DataPath) Send(laneIndex int, r *protocol.Request) bool {
	if len(r.Buf) > maxPayload || r.Off < 0 || d.onlyNBD.Load() {
		return false
	}
	req, ok := r.Executor.(*pendingRequest)
	if !ok {
		req = newPendingRequest(r)
		r.Executor = req
	}
	req.kind = kindRead
	if r.Write {
		req.kind = kindWrite
	}
	req.length = len(r.Buf)
	req.origin = d.peer.lanes[laneIndex]
	d.dispatch(laneIndex, req)
	return true
}

// dispatch hands a request to its image's stream. laneIndex is the calling lane, or protocol.AnyLane for a goroutine.
func (d *DataPath) dispatch(laneIndex int, req *pendingRequest) {
	s := d.streamOf(imageKey{req.Call.Image, req.Call.Epoch}, laneIndex)
	req.stream = s
	if s.clientConn.laneIndex == laneIndex {
		s.enqueue(req)
	} else if !post(s.clientConn.lane, req.enqueueFn) {
		req.finish(nbd.ErrClosed)
	}
}

func (d *DataPath) streamOf(key imageKey, laneIndex int) *stream {
	d.mu.RLock()
	s := d.streams[key]
	d.mu.RUnlock()
	if s != nil {
		return s
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.streams[key] == nil {
		d.streams[key] = &stream{path: d, key: key, clientConn: d.peer.connFor(laneIndex)}
	}
	return d.streams[key]
}

// Sweep implements protocol.Sender.
func (d *DataPath) Sweep() {
	for _, cc := range d.peer.conns {
		cc.scheduleSweep()
	}
}

// blockingCaller is the owner of a blocking call.
type blockingCaller struct {
	cause  func() error
	result chan error
}

// Abandoned implements protocol.RequestOwner.
func (caller blockingCaller) Abandoned(time.Time, bool) error { return caller.cause() }

// Done implements protocol.RequestOwner.
func (caller blockingCaller) Done(err error) {
	caller.result <- err
	uring.Delegate()
}

// do makes a blocking call.
func (d *DataPath) do(ctx context.Context, kind frameKind, r *protocol.Request, length int) error {
	switch {
	case d.onlyNBD.Load():
		return nbd.ErrNoUpgrade
	case ctx.Err() != nil:
		return ctx.Err()
	case r.Off < 0:
		return fmt.Errorf("mux: %d bytes at %d: %w", length, r.Off, unix.EINVAL)
	}
	caller := blockingCaller{cause: ctx.Err, result: make(chan error, 1)}
	r.Owner = caller
	r.Limit = protocol.LimitOf(ctx)
	req := newPendingRequest(r)
	req.kind = kind
	req.length = length
	d.dispatch(protocol.AnyLane, req)
	select {
	case err := <-caller.result:
		return err
	case <-ctx.Done():
		d.Sweep()
		return <-caller.result
	}
}

// transfer reads or writes p in requests of at most maxPayload.
func (d *DataPath) transfer(ctx context.Context, kind frameKind, at protocol.Call, p []byte, off int64, fua bool) error {
	for {
		n := min(len(p), maxPayload)
		if err := d.do(ctx, kind, &protocol.Request{Call: at, Buf: p[:n], Off: off, FUA: fua}, n); err != nil || n == len(p) {
			return err
		}
		p = p[n:]
		off += int64(n)
	}
}

// Read fills p from off.
func (d *DataPath) Read(ctx context.Context, at protocol.Call, p []byte, off int64) error {
	if err := d.transfer(ctx, kindRead, at, p, off, false); !errors.Is(err, nbd.ErrNoUpgrade) {
		return err
	}
	return d.fallback.Read(ctx, at, p, off)
}

// Write stores p at off; with fua it is durable on return.
func (d *DataPath) Write(ctx context.Context, at protocol.Call, p []byte, off int64, fua bool) error {
	if err := d.transfer(ctx, kindWrite, at, p, off, fua); !errors.Is(err, nbd.ErrNoUpgrade) {
		return err
	}
	return d.fallback.Write(ctx, at, p, off, fua)
}

// Flush makes earlier writes and changes durable.
func (d *DataPath) Flush(ctx context.Context, at protocol.Call) error {
	if err := d.do(ctx, kindFlush, &protocol.Request{Call: at}, 0); !errors.Is(err, nbd.ErrNoUpgrade) {
		return err
	}
	return d.fallback.Flush(ctx, at)
}

// Unmap deallocates ranges, which then read as zeroes.
func (d *DataPath) Unmap(ctx context.Context, at protocol.Call, ranges []layout.Range) error {
	for _, r := range ranges {
		for off := r.Off; off < r.End(); off += maxUnmap {
			err := d.do(ctx, kindUnmap, &protocol.Request{Call: at, Off: off}, int(min(r.End()-off, maxUnmap)))
			if errors.Is(err, nbd.ErrNoUpgrade) {
				return d.fallback.Unmap(ctx, at, ranges)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// Drain implements protocol.Drainer. An unanswered change has closed its stream, and the server confirms the next
// stream only after the operations of the closed stream have ended.
func (d *DataPath) Drain(ctx context.Context, at protocol.Call) error {
	if err := d.do(ctx, kindDrain, &protocol.Request{Call: at}, 0); !errors.Is(err, nbd.ErrNoUpgrade) {
		return err
	}
	return d.fallback.Drain(ctx, at)
}

// Close fails every call. The last DataPath to a peer also closes the connections.
func (d *DataPath) Close() error {
	if d.closed.Swap(true) {
		return nil
	}
	last := d.client.release(d.peer)
	for _, cc := range d.peer.conns {
		err := runOn(cc.lane, func() error {
			cc.sweep()
			if last {
				cc.shutDown()
			}
			return nil
		})
		if err == nil && last { // otherwise the engine has closed the sockets
			cc.background.Wait()
		}
	}
	return d.fallback.Close()
}
