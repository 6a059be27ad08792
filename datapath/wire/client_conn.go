package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/metadata"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// clientConn is one turn of a Client: a stream of its session, and the calls made during that stream.
type clientConn struct {
	c      *Client
	link   *link
	ctx    context.Context // ends with the stream
	abort  context.CancelCauseFunc
	wakeup chan struct{} // wakes the sender; capacity 1
	ackDue chan struct{} // tells the sender that a message awaits its acknowledgement; capacity 1

	calls      context.Context // ends when no more replies can arrive
	endCalls   context.CancelFunc
	running    atomic.Int64 // calls in flight
	unanswered atomic.Bool  // a change has ended without an answer: see Client.Drain
	accepted   atomic.Bool  // the server has answered the Hello, so it coordinates the term
	refused    atomic.Bool  // the turn has ended, and only keeps its link open: see Client.refusedTurn

	// The receiving goroutine owns these:
	turn    uint64
	parts   grantAssembler
	unacked int // bytes since the last acknowledgement
}

func newClientConn(c *Client) *clientConn {
	cc := &clientConn{c: c, wakeup: make(chan struct{}, 1), ackDue: make(chan struct{}, 1)}
	cc.ctx, cc.abort = context.WithCancelCause(c.ctx)
	cc.calls, cc.endCalls = context.WithCancel(c.ctx)
	return cc
}

// ended returns an error once no further call may begin.
func (cc *clientConn) ended() error { return cmp.Or(cc.ctx.Err(), cc.link.ctx.Err()) }

// abandon ends the turn, and returns when no cancelled call is still on its way.
func (cc *clientConn) abandon(limit time.Duration) {
	cc.abort(protocol.ErrAbandoned)
	cc.link.flush(cc, limit)
}

// abandonChange is abandon for a change of data that began at mark. Its host may already write the same blocks through
// another node, so a change that may be stuck in the socket gets no further time in which to arrive.
func (cc *clientConn) abandonChange(mark uint64) {
	if !cc.link.answeredSince(mark) {
		cc.link.reset(protocol.ErrAbandoned)
	}
	cc.abandon(flushLimit)
}

// awaitAnswers gives the calls in flight time to finish if the server has ended the term. The
// server answers each, so that their callers learn whether they took effect.
func (cc *clientConn) awaitAnswers(ended error) {
	if f, ok := failureOf(ended); !ok || !errors.Is(cc.c.errs.decode(f), protocol.ErrStale) {
		return
	}
	for until := time.Now().Add(cc.c.opts.Timing.Silence); cc.running.Load() > 0 && time.Now().Before(until); {
		time.Sleep(time.Millisecond)
	}
}

func (cc *clientConn) wake() { signal(cc.wakeup) }

// withTurn adds this connection's turn to a call's metadata.
func (cc *clientConn) withTurn(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, turnKey, cc.turnText())
}

func (cc *clientConn) turnText() string { return strconv.FormatUint(cc.turn, 16) }

// run connects, and returns when the turn has ended. A refused turn stays on its link.
func (cc *clientConn) run() error {
	defer cc.endCalls()
	defer cc.abort(nil)
	l, err := cc.c.opts.Pool.connect(cc)
	cc.c.releaseRefusedTurn()
	if err != nil {
		return err
	}
	cc.link = l
	cc.c.link.Store(l)
	err = cc.runSession(l)
	if _, refused := failureOf(err); refused && !cc.accepted.Load() {
		cc.refused.Store(true)
		cc.c.refusedTurn = cc
	} else {
		l.leave(cc)
	}
	return err
}

// releaseRefusedTurn stops keeping the link of the previous turn open.
func (c *Client) releaseRefusedTurn() {
	if cc := c.refusedTurn; cc != nil {
		c.refusedTurn = nil
		cc.link.leave(cc)
	}
}

// runSession opens the turn's stream on l, and returns when the stream has ended.
func (cc *clientConn) runSession(l *link) error {
	unaccepted := time.AfterFunc(cc.c.opts.Timing.Connect, func() {
		if !cc.accepted.Load() {
			cc.abort(errSilent)
		}
	})
	defer unaccepted.Stop()
	stream, err := l.api.Session(cc.ctx)
	if err == nil {
		err = stream.Send(cc.c.hello(l.id))
	}
	if err != nil {
		return cc.endCause(err)
	}
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		cc.abort(cc.send(stream))
	}()
	err = cc.endCause(cc.receive(stream))
	cc.abort(err)
	<-sent
	cc.awaitAnswers(err)
	return err
}

// endCause returns the reason why the connection ended, preferring the server's.
func (cc *clientConn) endCause(err error) error {
	if _, ok := failureOf(err); ok {
		return err
	}
	if cause := context.Cause(cc.ctx); cause != nil && !errors.Is(cause, context.Canceled) {
		return cause
	}
	return cmp.Or(context.Cause(cc.link.ctx), err)
}

func (cc *clientConn) receive(stream wirepb.Layouts_SessionClient) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		cc.link.heard()
		cc.accepted.Store(true)
		if err := cc.c.handleMessage(cc, m); err != nil {
			cc.c.opts.Log.Warn("coordinator's message refused", "volume", cc.c.opts.Volume, "epoch", cc.c.opts.Epoch, "err", err)
			return err
		}
	}
}

// send sends acknowledgements and answers to recalls until the turn ends. An idle session has no timer.
func (cc *clientConn) send(stream wirepb.Layouts_SessionClient) error {
	var delayedAck <-chan time.Time
	ackDue := cc.ackDue
	for {
		select {
		case <-cc.ctx.Done():
			return context.Cause(cc.ctx)
		case <-ackDue:
			ackDue = nil
			delayedAck = time.After(cc.c.opts.Timing.Ping)
			continue
		case <-delayedAck:
			ackDue = cc.ackDue
		case <-cc.wakeup:
		}
		answers, received := cc.c.takeAnswers()
		for _, a := range answers {
			m := &wirepb.FromNode{Received: received, Body: &wirepb.FromNode_Returned{Returned: a}}
			if err := stream.Send(m); err != nil {
				return fmt.Errorf("%w: %w", protocol.ErrUnreachable, err)
			}
		}
		if err := stream.Send(&wirepb.FromNode{Received: received}); err != nil {
			return fmt.Errorf("%w: %w", protocol.ErrUnreachable, err)
		}
	}
}
