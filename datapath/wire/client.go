package wire

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// Client is the proxy for a volume's coordinator on another node, for one term. It implements
// protocol.Coordinator and is safe for concurrent use. It reconnects until Close.
//
// ErrUnreachable means that there is no connection, or that it was lost or too slow. The call may
// then have taken effect, unless the error is also ErrUnsent. ErrStale means that the other node
// does not coordinate this term.
type Client struct {
	opts   ClientOptions
	errs   errorCodec
	slots  chan struct{}   // one for each call in flight, so that a slow volume cannot use up the streams of a link
	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	group  sync.WaitGroup

	// refusedTurn keeps its link open until the next attempt; only run's goroutine uses it. Without quorum every term is
	// refused, and a TLS handshake for each attempt would overload a large cluster. A refused turn has made no call.
	refusedTurn *clientConn

	running atomic.Int64 // recalls that holders execute
	clock   coordinatorClock
	link    atomic.Pointer[link] // of the latest turn

	mu         sync.Mutex  // guards what follows
	conn       *clientConn // the current connection, or nil
	changed    chan struct{}
	refused    error // the server's last refusal, or nil
	session    uint64
	received   uint64
	attached   map[uint32]*attachedImage
	lastHolder uint32 // the number of the newest attachedImage
	answers    []*wirepb.Returned
	lost       bool // the coordinator has forgotten what was attached
}

// Dial returns a Client that connects in the background.
func Dial(o ClientOptions) (*Client, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o.Limits, o.Timing = o.Limits.withDefaults(), o.Timing.withDefaults()
	if o.Log == nil {
		o.Log = slog.Default()
	}
	if o.Dial == nil {
		o.Dial = DialTCP(o.Timing.Silence)
	}
	if o.Pool == nil {
		o.Pool = new(Pool)
	}
	c := &Client{opts: o, errs: newErrorCodec(o.Sentinels), slots: make(chan struct{}, o.Limits.sessionStreams()-1),
		changed: make(chan struct{}), attached: map[uint32]*attachedImage{}}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.group.Go(c.run)
	return c, nil
}

// Close ends the session's stream and every call in flight, and waits for the running recalls. Images
// stay attached at the coordinator until the node is expelled, or another Client of this node and
// incarnation connects.
func (c *Client) Close() error {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.group.Wait()
	return nil
}

// Bounds of the backoff between attempts to connect.
const (
	minBackoff = 20 * time.Millisecond
	maxBackoff = 500 * time.Millisecond
)

// run connects and reconnects until Close.
func (c *Client) run() {
	defer c.releaseRefusedTurn()
	wait := minBackoff
	for c.ctx.Err() == nil {
		cc := newClientConn(c)
		err := cc.run()
		if cc.turn != 0 {
			wait = minBackoff
			c.opts.Log.Info("connection to coordinator lost", "volume", c.opts.Volume,
				"epoch", c.opts.Epoch, "address", c.opts.Address, "err", err)
		}
		c.dropConn(cc, err)
		pause := time.NewTimer(wait/2 + rand.N(wait/2))
		select {
		case <-pause.C:
		case <-c.ctx.Done():
			pause.Stop()
		}
		wait = min(2*wait, maxBackoff)
	}
}

// hello builds a stream's first message, which lists this node's holders.
func (c *Client) hello(linkID uint64) *wirepb.FromNode {
	c.mu.Lock()
	defer c.mu.Unlock()
	return &wirepb.FromNode{Received: c.received, Body: &wirepb.FromNode_Hello{Hello: &wirepb.Hello{
		Volume: c.opts.Volume, Epoch: c.opts.Epoch, Node: string(c.opts.Node), Incarnation: c.opts.Incarnation,
		Holders: slices.Sorted(maps.Keys(c.attached)), Session: c.session, Link: linkID, ReportsStalls: true,
	}}}
}

// handleWelcome makes cc the connection for calls. It fails with ErrStale if the server has lost
// the session in which this node got its grants.
func (c *Client) handleWelcome(cc *clientConn, session uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if session != c.session {
		for _, a := range c.attached {
			a.mu.Lock()
			c.lost = c.lost || a.granted
			a.mu.Unlock()
		}
		c.session, c.received = session, 0
	}
	if c.lost {
		c.refused = fmt.Errorf("the coordinator has no record of this node's open images: %w", protocol.ErrStale)
		return c.refused
	}
	c.conn, c.refused = cc, nil
	if len(c.answers) > 0 {
		cc.wake()
	}
	c.broadcast()
	return nil
}

// dropConn removes a connection that ended with err, and records a refusal by the server.
func (c *Client) dropConn(cc *clientConn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn == cc {
		c.conn = nil
	}
	if f, ok := failureOf(err); ok {
		if err := c.errs.decode(f); !errors.Is(err, protocol.ErrUnreachable) {
			c.refused = err
		}
	}
	c.broadcast()
}

// broadcast wakes the callers of awaitConn. The caller holds mu.
func (c *Client) broadcast() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// awaitConn returns the current connection. It waits up to Timing.Wait for one.
func (c *Client) awaitConn(ctx context.Context, operation string) (*clientConn, error) {
	limit := time.NewTimer(c.opts.Timing.Wait)
	defer limit.Stop()
	for {
		c.mu.Lock()
		cc, refused, changed := c.conn, c.refused, c.changed
		c.mu.Unlock()
		switch {
		case c.ctx.Err() != nil:
			return nil, fmt.Errorf("%s: %w: the client is closed", operation, protocol.ErrUnsent)
		case cc != nil && cc.ended() == nil:
			return cc, nil
		case refused != nil:
			return nil, fmt.Errorf("%s: %w", operation, refused)
		}
		select {
		case <-changed:
		case <-c.ctx.Done():
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", protocol.ErrUnsent, unreachable(ctx, operation, ctx.Err()))
		case <-limit.C:
			return nil, fmt.Errorf("%s: %w: no connection to %s in %v", operation, protocol.ErrUnsent, c.opts.Address, c.opts.Timing.Wait)
		}
	}
}

// do runs a call on the current connection and cancels it if the connection ends.
func (c *Client) do(ctx context.Context, operation string, call func(ctx context.Context, api wirepb.LayoutsClient) error) error {
	cc, err := c.awaitConn(ctx, operation)
	if err != nil {
		return err
	}
	select {
	case c.slots <- struct{}{}:
		defer func() { <-c.slots }()
	case <-cc.ctx.Done(): // both fail the check below
	case <-ctx.Done():
	}
	cc.running.Add(1)
	defer cc.running.Add(-1)
	if ended := errors.Join(cc.ended(), ctx.Err()); ended != nil {
		return fmt.Errorf("%w: %w", protocol.ErrUnsent, unreachable(ctx, operation, ended))
	}
	limit := protocol.LimitOf(ctx)
	if limit.Passed() {
		return fmt.Errorf("%s: %w: it has waited too long", operation, protocol.ErrUnsent)
	}
	in, cancel := context.WithCancel(c.withDeadline(ctx, limit))
	defer cancel()
	defer context.AfterFunc(cc.calls, cancel)() //nolint:contextcheck // the call ends with its connection too
	mark := cc.link.mark()
	err = call(cc.withTurn(in), cc.link.api)
	_, answered := failureOf(err)
	switch abandoned := errors.Is(context.Cause(ctx), protocol.ErrAbandoned); {
	case err == nil:
	case !answered && !limit.Deadline.IsZero() && (abandoned || cc.calls.Err() != nil):
		cc.abandonChange(mark)
	case abandoned, !answered && cc.calls.Err() != nil:
		cc.abandon(c.opts.Timing.Ping)
	}
	err = c.errs.fromCall(ctx, operation, err)
	if !limit.Deadline.IsZero() && !answered && errors.Is(err, protocol.ErrUnreachable) {
		cc.unanswered.Store(true)
	}
	return err
}

// handleMessage handles the next message of the session.
func (c *Client) handleMessage(cc *clientConn, m *wirepb.ToNode) error {
	c.clock.record(protocol.Stamp(m.GetClock()), time.Now())
	switch body := m.GetBody().(type) {
	case *wirepb.ToNode_Welcome:
		cc.turn = body.Welcome.GetTurn()
		return c.handleWelcome(cc, body.Welcome.GetSession())
	case *wirepb.ToNode_Recall:
		if err := c.recall(body.Recall); err != nil {
			return err
		}
		c.recordReceived(cc, m)
	case *wirepb.ToNode_Grant:
		done, err := cc.parts.add(m.GetNumber(), body.Grant)
		if err != nil || !done {
			return err
		}
		if a := c.image(cc.parts.holder); a != nil && c.isNew(m.GetNumber()) {
			a.grant(cc.parts.g)
		}
		cc.parts.g.Extents = nil
		c.recordReceived(cc, m)
	}
	return nil
}

func (c *Client) image(number uint32) *attachedImage {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.attached[number]
}

// isNew reports whether the message with this number has not been handled yet.
func (c *Client) isNew(number uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return number > c.received
}

// acknowledgeAfter is the number of received bytes that triggers an acknowledgement at once. Fewer bytes are
// acknowledged after Timing.Ping.
const acknowledgeAfter = 256 << 10

// recordReceived marks a message as handled.
func (c *Client) recordReceived(cc *clientConn, m *wirepb.ToNode) {
	c.mu.Lock()
	c.received = max(c.received, m.GetNumber())
	c.mu.Unlock()
	if cc.unacked += proto.Size(m); cc.unacked >= acknowledgeAfter {
		cc.unacked = 0
		cc.wake()
	}
	signal(cc.ackDue)
}

// recall starts a recall. Its answer uses the connection that is current when it ends.
func (c *Client) recall(m *wirepb.Recall) error {
	r, waitLimit, err := recallIn(m)
	if err != nil {
		return err
	}
	answer := func(err error) { c.answer(m.GetHolder(), r.Number, err) }
	a := c.image(m.GetHolder())
	if a == nil { // nothing is held
		answer(nil)
		return nil
	}
	// The server reuses the slot of a recall as soon as it has the answer, while the recall may still count here.
	if limit := 2 * c.opts.Limits.Recalls; int(c.running.Load()) >= limit {
		return fmt.Errorf("%d recalls at once: %w", limit, unix.E2BIG)
	}
	a.recall(c.ctx, r, waitLimit, func(execute func()) {
		c.running.Add(1)
		c.group.Go(func() {
			defer c.running.Add(-1)
			execute()
		})
	}, answer)
	return nil
}

// answer queues the answer to a recall, replacing one that is still queued for the same recall.
func (c *Client) answer(holder uint32, number uint64, err error) {
	m := &wirepb.Returned{Holder: holder, Number: number}
	if err != nil {
		m.Failure = c.errs.encode(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.answers = slices.DeleteFunc(c.answers, func(o *wirepb.Returned) bool { return o.Holder == holder && o.Number == number })
	c.answers = append(c.answers, m)
	if c.conn != nil {
		c.conn.wake()
	}
}

// takeAnswers removes the queued answers and returns them with the number to acknowledge.
func (c *Client) takeAnswers() (answers []*wirepb.Returned, received uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	answers, c.answers = c.answers, nil
	return answers, c.received
}
