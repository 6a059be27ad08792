package mux

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
)

// DataPathOptions configures a DataPath. Zero values take the defaults, where one is named.
type DataPathOptions struct {
	Address     string // of the coordinator's nbd.Server, HOST:PORT
	TLS         *tls.Config
	Volume      string
	Node        protocol.NodeID         // this node
	Incarnation uint64                  // of this process
	Idle        time.Duration           // until an unused image's stream closes; default 1 min
	DialTimeout time.Duration           // default 5 s
	CallTimeout time.Duration           // default 60 s
	Wrap        func(net.Conn) net.Conn // is applied to each new connection; may be nil
}

// DataPath carries a volume's redirected I/O to one coordinator. It is a protocol.DataPath and a protocol.Sender, and
// is safe for concurrent use. A process uses one DataPath per volume at a time: the streams of a second supersede
// those of the first.
//
// An error wraps protocol.ErrUnreachable if the reply was lost (the call may have taken effect, unless the error is
// protocol.ErrUnsent), protocol.ErrStale if the server no longer serves the image or returns a late change, and
// otherwise the server's errno.
type DataPath struct {
	client  *Client
	peer    *peer
	opts    DataPathOptions
	set     atomic.Uint64 // the nbd.Name.Set of the last stream
	closed  atomic.Bool
	streams sync.Map // of *stream, by imageKey

	usedSteps atomic.Int64        // of peerWindow
	used      [MaxLinks]windowUse // by connection
}

// windowUse is how much of a volume's window is in use on a connection. Only that connection's lane uses it.
type windowUse struct {
	_    [56]byte // keeps cost out of the CPU cache lines that other lanes use
	cost int64
}

type imageKey struct {
	image protocol.ImageID
	epoch uint64
}

// DataPath returns a data path to a node. serverID names that node and its incarnation.
func (c *Client) DataPath(serverID string, o DataPathOptions) (*DataPath, error) {
	if o.Address == "" || o.TLS == nil || o.Volume == "" || o.Node == "" {
		return nil, fmt.Errorf("mux: a data path needs an address, TLS, a volume and a node: %w", unix.EINVAL)
	}
	o.Idle = cmp.Or(o.Idle, time.Minute)
	o.DialTimeout = cmp.Or(o.DialTimeout, 5*time.Second)
	o.CallTimeout = cmp.Or(o.CallTimeout, time.Minute)
	return &DataPath{client: c, peer: c.acquire(peerKey{serverID, o.Address, o.Incarnation}), opts: o}, nil
}

// nextName returns the export name for a new stream.
func (d *DataPath) nextName(key imageKey) string {
	o := &d.opts
	return nbd.Name{
		Volume: o.Volume, Image: key.image, Node: o.Node, Epoch: key.epoch, Incarnation: o.Incarnation, Set: d.nextSet(),
	}.String()
}

// nextSet returns the number for a new stream. It follows the monotonic clock, so it
// also exceeds the numbers of an earlier DataPath in this process.
func (d *DataPath) nextSet() uint64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // never fails
	for {
		last := d.set.Load()
		if next := max(last+1, uint64(now.Nano())); d.set.CompareAndSwap(last, next) {
			return next
		}
	}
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
	if len(r.Buf) > maxPayload || r.Off < 0 {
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
	s, ok := d.streams.Load(key)
	if !ok {
		s, _ = d.streams.LoadOrStore(key, &stream{path: d, key: key, clientConn: d.peer.connFor(laneIndex)})
	}
	return s.(*stream) //nolint:errcheck // nothing else is stored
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
	return d.transfer(ctx, kindRead, at, p, off, false)
}

// Write stores p at off; with fua it is durable on return.
func (d *DataPath) Write(ctx context.Context, at protocol.Call, p []byte, off int64, fua bool) error {
	return d.transfer(ctx, kindWrite, at, p, off, fua)
}

// Flush makes earlier writes and changes durable.
func (d *DataPath) Flush(ctx context.Context, at protocol.Call) error {
	return d.do(ctx, kindFlush, &protocol.Request{Call: at}, 0)
}

// Unmap deallocates ranges, which then read as zeroes.
func (d *DataPath) Unmap(ctx context.Context, at protocol.Call, ranges []layout.Range) error {
	for _, r := range ranges {
		for off := r.Off; off < r.End(); off += maxUnmap {
			err := d.do(ctx, kindUnmap, &protocol.Request{Call: at, Off: off}, int(min(r.End()-off, maxUnmap)))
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
	return d.do(ctx, kindDrain, &protocol.Request{Call: at}, 0)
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
	return nil
}
