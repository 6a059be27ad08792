package wire

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
	"lunar/datapath/wire/wirepb"
)

// clientConn is one connection of a Client, with one stream of its session.
type clientConn struct {
	c      *Client
	api    wirepb.LayoutsClient
	ctx    context.Context // ends with the connection
	abort  context.CancelCauseFunc
	wakeup chan struct{} // wakes the sender; capacity 1

	calls      context.Context // ends when no more replies can arrive
	endCalls   context.CancelFunc
	running    atomic.Int64 // calls in flight
	unanswered atomic.Bool  // a change has ended without an answer: see Client.Drain
	socket     atomic.Pointer[net.Conn]

	// The receiving goroutine owns these:
	turn    uint64
	parts   grantAssembler
	unacked int // bytes since the last acknowledgement
}

func newClientConn(c *Client) *clientConn {
	cc := &clientConn{c: c, wakeup: make(chan struct{}, 1)}
	cc.ctx, cc.abort = context.WithCancelCause(c.ctx)
	cc.calls, cc.endCalls = context.WithCancel(c.ctx)
	return cc
}

// dial connects only once, because abandon would miss the calls on a second connection.
func (cc *clientConn) dial(ctx context.Context, address string) (net.Conn, error) {
	if cc.socket.Load() != nil {
		return nil, errBroken
	}
	conn, err := cc.c.opts.Dial(ctx, address)
	if err == nil {
		cc.socket.Store(&conn)
	}
	return conn, err
}

// abandon resets the connection so that no call that is still on its way is delivered.
func (cc *clientConn) abandon() {
	cc.abort(protocol.ErrAbandoned)
	if conn := cc.socket.Load(); conn != nil {
		nbd.Discard(*conn)
		_ = (*conn).Close()
	}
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

func (cc *clientConn) wake() {
	select {
	case cc.wakeup <- struct{}{}:
	default:
	}
}

// withTurn adds this connection's turn to a call's metadata.
func (cc *clientConn) withTurn(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, turnKey, cc.turnText())
}

func (cc *clientConn) turnText() string { return strconv.FormatUint(cc.turn, 16) }

// run connects, and returns when the connection has ended.
func (cc *clientConn) run() error {
	defer cc.endCalls()
	defer cc.abort(nil)
	o := append(cc.c.dialOptions(), grpc.WithContextDialer(cc.dial), grpc.WithTransportCredentials(credentials.NewTLS(cc.c.creds)))
	conn, err := grpc.NewClient("passthrough:///"+cc.c.opts.Address, o...)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	cc.api = wirepb.NewLayoutsClient(conn)
	alive := time.AfterFunc(cc.c.opts.Timing.Connect, func() { cc.abort(errSilent) })
	defer alive.Stop()
	stream, err := cc.api.Session(cc.ctx)
	if err == nil {
		err = stream.Send(cc.c.hello())
	}
	if err != nil {
		return cc.endCause(err)
	}
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		cc.abort(cc.send(stream))
	}()
	err = cc.endCause(cc.receive(stream, alive))
	cc.abort(err)
	<-sent
	cc.awaitAnswers(err)
	if socket := cc.socket.Load(); socket != nil {
		nbd.Discard(*socket) // gRPC closes it
	}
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
	return err
}

func (cc *clientConn) receive(stream wirepb.Layouts_SessionClient, alive *time.Timer) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		alive.Reset(cc.c.opts.Timing.Silence)
		if err := cc.c.handleMessage(cc, m); err != nil {
			cc.c.opts.Log.Warn("coordinator's message refused", "volume", cc.c.opts.Volume, "epoch", cc.c.opts.Epoch, "err", err)
			return err
		}
	}
}

// send sends pings, acknowledgements and answers to recalls until the connection ends.
func (cc *clientConn) send(stream wirepb.Layouts_SessionClient) error {
	ping := time.NewTicker(cc.c.opts.Timing.Ping)
	defer ping.Stop()
	for {
		var beat bool
		select {
		case <-cc.ctx.Done():
			return context.Cause(cc.ctx)
		case <-cc.wakeup:
		case <-ping.C:
			beat = true
		}
		answers, received := cc.c.takeAnswers()
		for _, a := range answers {
			m := &wirepb.FromNode{Received: received, Body: &wirepb.FromNode_Returned{Returned: a}}
			if err := stream.Send(m); err != nil {
				return fmt.Errorf("%w: %w", protocol.ErrUnreachable, err)
			}
		}
		m := &wirepb.FromNode{Received: received}
		if beat {
			m.Body = &wirepb.FromNode_Ping{Ping: &wirepb.Ping{}}
		}
		if err := stream.Send(m); err != nil {
			return fmt.Errorf("%w: %w", protocol.ErrUnreachable, err)
		}
	}
}
