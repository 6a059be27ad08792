package wire

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// Lock implements the service.
func (sv *Server) Lock(ctx context.Context, m *wirepb.LockRequest) (*wirepb.LockReply, error) {
	s, r, err := lockCall(ctx, m)
	if err != nil {
		return nil, err
	}
	a, err := s.coord.Lock(ctx, s.key.node, r)
	if err != nil {
		return nil, err
	}
	return &wirepb.LockReply{Granted: a.Granted, Early: a.Early,
		Node: string(a.By.Node), Pid: a.By.PID, First: a.By.First, Last: a.By.Last, Exclusive: a.By.Exclusive}, nil
}

// AwaitLock implements the service.
func (sv *Server) AwaitLock(ctx context.Context, m *wirepb.LockRequest) (*wirepb.Done, error) {
	s, r, err := lockCall(ctx, m)
	if err != nil {
		return nil, err
	}
	return &wirepb.Done{}, s.coord.AwaitLock(ctx, s.key.node, r)
}

func lockCall(ctx context.Context, m *wirepb.LockRequest) (s *nodeSession, r protocol.LockRequest, err error) {
	if s, err = sessionOf(ctx); err != nil {
		return nil, r, err
	}
	r = protocol.LockRequest{Call: callIn(m.GetCall()), Claim: m.GetClaim(), Test: m.GetTest()}
	r.Want, err = heldIn(m.GetWant())
	return s, r, err
}

// ClaimLocks implements the service.
func (sv *Server) ClaimLocks(ctx context.Context, m *wirepb.ClaimRequest) (*wirepb.ClaimReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	c, err := claimIn(m)
	if err != nil {
		return nil, err
	}
	a, err := s.coord.ClaimLocks(ctx, s.key.node, m.GetEpoch(), c)
	if err != nil {
		return nil, err
	}
	reply := &wirepb.ClaimReply{Since: a.Since}
	for _, l := range a.Lost {
		reply.Lost = append(reply.Lost, fileHeldOut(protocol.FileHeld{Image: l.Image, Held: protocol.Held{Owner: l.Owner}}))
	}
	return reply, nil
}

// Lock sets the locks of an owner on this node to exactly r.Want, or returns the conflicting lock.
func (c *Client) Lock(ctx context.Context, _ protocol.NodeID, r protocol.LockRequest) (protocol.LockAnswer, error) {
	m, err := c.ask(ctx, "lock", layouts.Lock, lockOut(r))
	return protocol.LockAnswer{Granted: m.GetGranted(), Early: m.GetEarly(), By: protocol.Blocker{
		Node: protocol.NodeID(m.GetNode()), PID: m.GetPid(),
		Lock: protocol.Lock{First: m.GetFirst(), Last: m.GetLast(), Exclusive: m.GetExclusive()},
	}}, err
}

// AwaitLock waits until a retry of r may succeed.
func (c *Client) AwaitLock(ctx context.Context, _ protocol.NodeID, r protocol.LockRequest) error {
	return c.call(ctx, "wait for a lock", layouts.AwaitLock, lockOut(r))
}

// ClaimLocks reports all locks that this node's programs hold.
func (c *Client) ClaimLocks(ctx context.Context, _ protocol.NodeID, epoch uint64, claim protocol.Claim) (a protocol.Claimed, err error) {
	m := &wirepb.ClaimRequest{Epoch: epoch, Number: claim.Number, Since: claim.Since}
	for _, h := range claim.Held {
		m.Held = append(m.Held, fileHeldOut(h))
	}
	err = c.do(ctx, "claim locks", func(ctx context.Context, api wirepb.LayoutsClient) error {
		reply, err := api.ClaimLocks(ctx, m)
		if err != nil {
			return err
		}
		a.Since = reply.GetSince()
		a.Lost, err = fileHeldsIn(reply.GetLost())
		return err
	})
	return a, err
}

func lockOut(r protocol.LockRequest) *wirepb.LockRequest {
	return &wirepb.LockRequest{Call: callOut(r.Call), Claim: r.Claim, Test: r.Test, Want: heldOut(r.Want)}
}

func heldOut(h protocol.Held) *wirepb.Held {
	m := &wirepb.Held{Flock: h.Owner.Flock, Owner: h.Owner.Number, Pid: h.PID}
	for _, l := range h.Locks {
		m.Firsts, m.Lasts = append(m.Firsts, l.First), append(m.Lasts, l.Last)
		mode := byte(0)
		if l.Exclusive {
			mode = 1
		}
		m.Exclusive = append(m.Exclusive, mode)
	}
	return m
}

func heldIn(m *wirepb.Held) (h protocol.Held, err error) {
	h.Owner, h.PID = protocol.LockOwner{Flock: m.GetFlock(), Number: m.GetOwner()}, m.GetPid()
	n := len(m.GetFirsts())
	if len(m.GetLasts()) != n || len(m.GetExclusive()) != n || n > protocol.MaxFileLocks {
		return h, fmt.Errorf("%w: locks in columns of %d, %d and %d: %w", errMalformed, n,
			len(m.GetLasts()), len(m.GetExclusive()), unix.EINVAL)
	}
	for i, first := range m.GetFirsts() {
		h.Locks = append(h.Locks, protocol.Lock{First: first, Last: m.GetLasts()[i], Exclusive: m.GetExclusive()[i] != 0})
	}
	if err := h.Locks.Check(); err != nil {
		return h, fmt.Errorf("%w: %w: %w", errMalformed, err, unix.EINVAL)
	}
	return h, nil
}

func fileHeldOut(h protocol.FileHeld) *wirepb.FileHeld {
	return &wirepb.FileHeld{Image: uint64(h.Image), Held: heldOut(h.Held)}
}

func fileHeldsIn(all []*wirepb.FileHeld) (out []protocol.FileHeld, err error) {
	if len(all) > protocol.MaxNodeLocks {
		return nil, fmt.Errorf("%w: %d owners of locks: %w", errMalformed, len(all), unix.E2BIG)
	}
	for _, m := range all {
		h, err := heldIn(m.GetHeld())
		if err != nil {
			return nil, err
		}
		out = append(out, protocol.FileHeld{Image: protocol.ImageID(m.GetImage()), Held: h})
	}
	return out, nil
}

func claimIn(m *wirepb.ClaimRequest) (c protocol.Claim, err error) {
	c = protocol.Claim{Number: m.GetNumber(), Since: m.GetSince()}
	c.Held, err = fileHeldsIn(m.GetHeld())
	return c, err
}
