package wire

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// Session implements the service. It serves one stream of a node's session until that ends.
func (sv *Server) Session(stream wirepb.Layouts_SessionServer) error {
	hello, received, err := sv.readHello(stream)
	if err != nil {
		return err
	}
	l, err := sv.linkOf(stream.Context(), hello)
	if err != nil {
		return err
	}
	s, err := sv.openSession(sessionKey{hello.GetVolume(), hello.GetEpoch(), protocol.NodeID(hello.GetNode())})
	if err != nil {
		return err
	}
	t := sv.newTurn(stream.Context(), s, l)
	defer sv.removeTurn(t)
	sv.group.Go(func() { t.end(sv.receive(stream, t)) })
	sv.group.Go(func() { t.end(sv.send(stream, t)) })
	if err := s.switchTurn(t.ctx, t, hello, received); err != nil {
		return err
	}
	sv.opts.Log.Info("node connected", "volume", hello.GetVolume(), "epoch", hello.GetEpoch(),
		"node", hello.GetNode(), "holders", len(hello.GetHolders()))
	<-t.ctx.Done()
	err = context.Cause(t.ctx)
	sv.opts.Log.Info("node disconnected", "volume", hello.GetVolume(), "epoch", hello.GetEpoch(), "node", hello.GetNode(), "why", err)
	if sv.opts.Disconnected != nil {
		sv.opts.Disconnected(s.key.node)
	}
	return err
}

// readHello waits up to Timing.Connect for the first message, which must be a Hello of the node
// named in the peer's certificate.
func (sv *Server) readHello(stream wirepb.Layouts_SessionServer) (*wirepb.Hello, uint64, error) {
	type first struct {
		m   *wirepb.FromNode
		err error
	}
	heard := make(chan first, 1)
	sv.group.Go(func() {
		m, err := stream.Recv()
		heard <- first{m, err}
	})
	limit := time.NewTimer(sv.opts.Timing.Connect)
	defer limit.Stop()
	select {
	case f := <-heard:
		if f.err != nil {
			return nil, 0, f.err
		}
		return f.m.GetHello(), f.m.GetReceived(), sv.checkHello(stream.Context(), f.m.GetHello())
	case <-limit.C:
		return nil, 0, errSilent
	}
}

func (sv *Server) checkHello(ctx context.Context, hello *wirepb.Hello) error {
	node, err := peerNode(ctx)
	switch {
	case err != nil:
		return err
	case hello == nil || hello.GetIncarnation() == 0:
		return fmt.Errorf("%w: a session begins with a Hello: %w", errMalformed, unix.EPROTO)
	case protocol.NodeID(hello.GetNode()) != node:
		return fmt.Errorf("the certificate is node %q's, the Hello node %q's: %w", node, hello.GetNode(), unix.EPERM)
	case len(hello.GetHolders()) > sv.opts.Limits.Holders:
		return fmt.Errorf("%d holders, at most %d: %w", len(hello.GetHolders()), sv.opts.Limits.Holders, unix.E2BIG)
	}
	return nil
}

// receive handles the node's messages until the stream ends.
func (sv *Server) receive(stream wirepb.Layouts_SessionServer, t *sessionTurn) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return fmt.Errorf("%w: %w", errBroken, err)
		}
		t.link.heard(sv.opts.Timing)
		if err := sv.handleMessage(t, m); err != nil {
			return err
		}
	}
}

func (sv *Server) handleMessage(t *sessionTurn, m *wirepb.FromNode) error {
	s := t.s
	switch body := m.GetBody().(type) {
	case *wirepb.FromNode_Hello:
		return fmt.Errorf("%w: a second Hello: %w", errMalformed, unix.EPROTO)
	case *wirepb.FromNode_Returned:
		var answer error
		if f := body.Returned.GetFailure(); f != nil {
			answer = sv.errs.decode(f)
		}
		s.mu.Lock()
		s.out.answered(body.Returned.GetHolder(), body.Returned.GetNumber(), answer)
		s.mu.Unlock()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.turn == t {
		s.out.acknowledged(m.GetReceived())
		t.wake()
	}
	return nil
}

// send sends a confirmation of the Hello, the Welcome and the outbox's entries until the turn ends.
func (sv *Server) send(stream wirepb.Layouts_SessionServer, t *sessionTurn) error {
	if err := stream.Send(&wirepb.ToNode{Clock: clockReading()}); err != nil { // the Welcome may have to wait
		return fmt.Errorf("%w: %w", errBroken, err)
	}
	welcome := &wirepb.ToNode{Body: &wirepb.ToNode_Welcome{Welcome: &wirepb.Welcome{Turn: t.id, Session: t.s.id}}}
	for {
		select {
		case <-t.wakeup:
		case <-t.ctx.Done():
			return context.Cause(t.ctx)
		}
		t.mu.Lock()
		welcomed := t.welcomed
		t.mu.Unlock()
		if !welcomed {
			continue
		}
		if welcome != nil {
			welcome.Clock = clockReading()
			if err := stream.Send(welcome); err != nil {
				return fmt.Errorf("%w: %w", errBroken, err)
			}
			welcome = nil
		}
		if err := flushOutbox(stream, t); err != nil {
			return fmt.Errorf("%w: %w", errBroken, err)
		}
	}
}

// flushOutbox sends entries until the outbox is empty or its window is full.
func flushOutbox(stream wirepb.Layouts_SessionServer, t *sessionTurn) error {
	s := t.s
	for {
		s.mu.Lock()
		if s.turn != t {
			s.mu.Unlock()
			return errors.New("superseded")
		}
		l := s.out.next()
		s.mu.Unlock()
		if l == nil {
			return nil
		}
		for _, m := range l.messages(time.Now()) {
			if err := stream.Send(m); err != nil {
				return err
			}
		}
		s.mu.Lock()
		if l.sent != nil {
			close(l.sent)
			l.sent = nil
		}
		s.mu.Unlock()
	}
}
