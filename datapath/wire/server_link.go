package wire

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// serverLink detects the failure of a node's connection. The turns on that connection end with the link.
type serverLink struct {
	node     protocol.NodeID
	ctx      context.Context // ends with the link
	end      context.CancelCauseFunc
	watchdog *time.Timer // ends the link after Timing.silenceLimit without a message
	sparse   atomic.Bool // as the last ping announced
}

// heard records a sign of life from the node.
func (l *serverLink) heard(t Timing) { l.watchdog.Reset(t.silenceLimit(l.sparse.Load())) }

func (l *serverLink) close() {
	l.watchdog.Stop()
	l.end(errBroken)
}

// Link implements the service. It answers a node's pings until they stop.
func (sv *Server) Link(stream wirepb.Layouts_LinkServer) error {
	node, err := peerNode(stream.Context())
	if err != nil {
		return err
	}
	l := &serverLink{node: node}
	l.ctx, l.end = context.WithCancelCause(context.WithoutCancel(stream.Context()))
	l.watchdog = time.AfterFunc(sv.opts.Timing.Silence, func() { l.end(errSilent) })
	defer l.close()
	id := randomID() | 1 // never 0
	sv.mu.Lock()
	sv.links[id] = l
	sv.mu.Unlock()
	sv.group.Go(func() { l.end(fmt.Errorf("%w: %w", errBroken, sv.answerPings(stream, l, id))) })
	<-l.ctx.Done()
	sv.mu.Lock()
	defer sv.mu.Unlock()
	delete(sv.links, id)
	return context.Cause(l.ctx)
}

func (sv *Server) answerPings(stream wirepb.Layouts_LinkServer, l *serverLink, id uint64) error {
	pong := &wirepb.LinkPong{Link: id}
	for {
		if err := stream.Send(pong); err != nil {
			return err
		}
		ping, err := stream.Recv()
		if err != nil {
			return err
		}
		l.sparse.Store(ping.GetSparse())
		l.heard(sv.opts.Timing)
		pong = &wirepb.LinkPong{Number: ping.GetNumber(), Clock: clockReading()}
	}
}

// linkOf returns the link of a session's stream.
func (sv *Server) linkOf(ctx context.Context, hello *wirepb.Hello) (*serverLink, error) {
	sv.mu.Lock()
	l := sv.links[hello.GetLink()]
	sv.mu.Unlock()
	if l == nil || l.node != protocol.NodeID(hello.GetNode()) {
		return nil, errBroken
	}
	if err := sv.verifyAgain(ctx); err != nil {
		err = fmt.Errorf("%w: %w", errBroken, err)
		l.end(err) // the node may have a renewed certificate for its next connection
		return nil, err
	}
	return l, nil
}

// verifyAgain repeats the check of the peer's certificate, which may have been revoked since the handshake.
func (sv *Server) verifyAgain(ctx context.Context) error {
	state, err := peerState(ctx)
	if err != nil || sv.opts.TLS.VerifyConnection == nil {
		return err
	}
	return sv.opts.TLS.VerifyConnection(state)
}
