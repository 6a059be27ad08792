package wire

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// statPageSize bounds the entries in a page of a listing. Each path has up to 4096 bytes.
const statPageSize = 200

// sessionOf returns the session of a call, which Server.execute has put in ctx.
func sessionOf(ctx context.Context) (*nodeSession, error) {
	t, ok := ctx.Value(turnContextKey{}).(*sessionTurn)
	if !ok {
		return nil, fmt.Errorf("a call outside of a turn: %w", unix.EINVAL)
	}
	return t.s, nil
}

// runCall runs a call that has no result other than its error.
func runCall(ctx context.Context, fn func(s *nodeSession) error) (*wirepb.Done, error) {
	s, err := sessionOf(ctx)
	if err == nil {
		err = fn(s)
	}
	if err != nil {
		return nil, err
	}
	return &wirepb.Done{}, nil
}

// sendPages sends all in pages of at most size items; add puts one item on a page. An empty list has no page.
func sendPages[Page, T any](stream grpc.ServerStreamingServer[Page], all []T, size int, add func(*Page, T)) error {
	for items := range slices.Chunk(all, size) {
		page := new(Page)
		for _, item := range items {
			add(page, item)
		}
		if err := stream.Send(page); err != nil {
			return err
		}
	}
	return nil
}

// Attach implements the service. It returns once the grant has been sent.
func (sv *Server) Attach(ctx context.Context, m *wirepb.AttachRequest) (*wirepb.AttachReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	if err := sv.mayAttach(s); err != nil {
		return nil, err
	}
	if err := acquire(ctx, s.attaches); err != nil {
		return nil, err
	}
	defer func() { <-s.attaches }()
	h, err := s.reserve(m.GetHolder())
	if err != nil {
		return nil, err
	}
	g, id, err := s.coord.Attach(ctx, s.key.node, string(m.GetPath()), h)
	if err != nil {
		s.unreserve(h)
		return nil, err
	}
	if len(g.Extents) > maxExtents {
		err = fmt.Errorf("image %s has %d extents, at most %d: copy it to a new image: %w",
			m.GetPath(), len(g.Extents), maxExtents, unix.EFBIG)
	} else {
		err = waitSent(ctx, h.start(g, id))
	}
	if err == nil {
		return &wirepb.AttachReply{Image: uint64(g.Image)}, nil
	}
	h.recordAttach(g.Call, id)
	_ = s.detach(context.WithoutCancel(ctx), h) // the next Hello retries a failure
	return nil, err
}

func (sv *Server) mayAttach(s *nodeSession) error {
	if sv.opts.MayAttach == nil {
		return nil
	}
	s.mu.Lock()
	incarnation := s.incarnation
	s.mu.Unlock()
	return sv.opts.MayAttach(s.key.volume, s.key.node, incarnation)
}

// recordAttach stores the arguments for the coordinator's Detach.
func (h *remoteHolder) recordAttach(call protocol.Call, id protocol.HolderID) {
	h.s.mu.Lock()
	defer h.s.mu.Unlock()
	h.call, h.id = call, id
}

func waitSent(ctx context.Context, sent <-chan struct{}) error {
	select {
	case <-sent:
		return context.Cause(ctx)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// reserve adds a holder that is not yet attached at the coordinator.
func (s *nodeSession) reserve(number uint32) (*remoteHolder, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closeErr != nil:
		return nil, s.closeErr
	case s.holders[number] != nil || number == 0:
		return nil, fmt.Errorf("holder %d: %w", number, unix.EEXIST)
	case len(s.holders) >= s.limits.Holders:
		return nil, fmt.Errorf("%d holders: close some images: %w", len(s.holders), unix.EMFILE)
	}
	h := &remoteHolder{s: s, number: number}
	s.holders[number] = h
	return h, nil
}

func (s *nodeSession) unreserve(h *remoteHolder) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(h, nil)
	delete(s.holders, h.number)
}

// Detach implements the service. It succeeds for an unknown holder.
func (sv *Server) Detach(ctx context.Context, m *wirepb.DetachRequest) (*wirepb.Done, error) {
	return runCall(ctx, func(s *nodeSession) error {
		s.mu.Lock()
		h := s.holders[m.GetHolder()]
		attaching := h != nil && !h.started && !h.gone
		s.mu.Unlock()
		switch {
		case h == nil:
			return nil
		case attaching:
			return fmt.Errorf("holder %d is being attached: %w", m.GetHolder(), unix.EBUSY)
		}
		return s.detach(ctx, h)
	})
}

// rangeOfHolder decodes a request in which an attached holder names a range.
func (s *nodeSession) rangeOfHolder(
	number uint32, m *wirepb.Range,
) (call protocol.Call, id protocol.HolderID, r layout.Range, err error) {
	if r, err = rangeIn(m); err != nil {
		return call, 0, r, fmt.Errorf("%w: %w", unix.EINVAL, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.holders[number]
	if h == nil || !h.started || h.gone {
		return call, 0, r, fmt.Errorf("holder %d is not attached: %w", number, unix.ENOENT)
	}
	return h.call, h.id, r, nil
}

// Delegate implements the service.
func (sv *Server) Delegate(ctx context.Context, m *wirepb.DelegateRequest) (*wirepb.DelegateReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	call, id, window, err := s.rangeOfHolder(m.GetHolder(), m.GetRange())
	if err != nil {
		return nil, err
	}
	answer, err := s.coord.Delegate(ctx, call, id, window)
	if err != nil {
		return nil, err
	}
	return delegationOut(window, answer), nil
}

// Regrant implements the service.
func (sv *Server) Regrant(ctx context.Context, m *wirepb.RegrantRequest) (*wirepb.Done, error) {
	return runCall(ctx, func(s *nodeSession) error {
		call, id, r, err := s.rangeOfHolder(m.GetHolder(), m.GetRange())
		if err != nil {
			return err
		}
		return s.coord.Regrant(ctx, call, id, r)
	})
}

// Acknowledge implements the service.
func (sv *Server) Acknowledge(ctx context.Context, m *wirepb.AcknowledgeRequest) (*wirepb.Done, error) {
	return runCall(ctx, func(s *nodeSession) error { return s.coord.Acknowledge(ctx, s.key.node, m.GetEpoch()) })
}

// WriteBytes implements the service.
func (sv *Server) WriteBytes(ctx context.Context, m *wirepb.WriteBytesRequest) (*wirepb.Done, error) {
	return runCall(ctx, func(s *nodeSession) error {
		return s.coord.WriteBytes(ctx, callIn(m.GetCall()), m.GetData(), m.GetOff())
	})
}

// CompareAndWrite implements the service.
func (sv *Server) CompareAndWrite(ctx context.Context, m *wirepb.CompareAndWriteRequest) (*wirepb.CompareAndWriteReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	call := callIn(m.GetCall())
	call.Once = protocol.Once{Node: s.key.node, Slot: m.GetSlot(), Serial: m.GetSerial()}
	at, err := s.coord.CompareAndWrite(ctx, call, m.GetExpect(), m.GetData(), m.GetOff(), m.GetFua())
	if err != nil {
		return nil, err
	}
	return &wirepb.CompareAndWriteReply{Miscompare: int64(at)}, nil
}

// Copy implements the service.
func (sv *Server) Copy(ctx context.Context, m *wirepb.CopyRequest) (*wirepb.Done, error) {
	return runCall(ctx, func(s *nodeSession) error {
		r := layout.Range{Off: m.GetRange().GetOff(), Len: m.GetRange().GetLen()}
		to := callIn(m.GetTo())
		to.Once.Node = s.key.node
		return s.coord.Copy(ctx, to, m.GetOff(), callIn(m.GetFrom()), r)
	})
}

// Mapped implements the service.
func (sv *Server) Mapped(ctx context.Context, m *wirepb.MappedRequest) (*wirepb.MappedReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	mapped, n, err := s.coord.Mapped(ctx, callIn(m.GetCall()), m.GetOff())
	if err != nil {
		return nil, err
	}
	return &wirepb.MappedReply{Hole: !mapped, Len: n}, nil
}

// Create implements the service.
func (sv *Server) Create(m *wirepb.CreateRequest, stream wirepb.Layouts_CreateServer) error {
	ctx := stream.Context()
	s, err := sessionOf(ctx)
	if err != nil {
		return err
	}
	meta, err := metaIn(m.GetMeta())
	if err != nil {
		return fmt.Errorf("%w: %w", unix.EINVAL, err)
	}
	o := protocol.CreateOptions{Size: m.GetSize(), Thick: m.GetThick(), Eager: m.GetEager()}
	if m.GetProgress() {
		// a broken stream ends ctx
		o.Progress = func(n int64) { _ = stream.Send(&wirepb.Progress{Bytes: n}) }
	}
	return s.coord.Create(ctx, meta, string(m.GetPath()), o)
}

// runChange decodes m and runs a change of the namespace.
func runChange(ctx context.Context, m *wirepb.Meta, fn func(s *nodeSession, meta protocol.Meta) error) (*wirepb.Done, error) {
	meta, err := metaIn(m)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", unix.EINVAL, err)
	}
	return runCall(ctx, func(s *nodeSession) error { return fn(s, meta) })
}

// Delete implements the service.
func (sv *Server) Delete(ctx context.Context, m *wirepb.DeleteRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.Delete(ctx, meta, string(m.GetPath()))
	})
}

// Rename implements the service.
func (sv *Server) Rename(ctx context.Context, m *wirepb.RenameRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.Rename(ctx, meta, string(m.GetFrom()), string(m.GetTo()))
	})
}

// Resize implements the service.
func (sv *Server) Resize(ctx context.Context, m *wirepb.ResizeRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.Resize(ctx, meta, string(m.GetPath()), m.GetSize(), m.GetForce())
	})
}

// Clone implements the service.
func (sv *Server) Clone(ctx context.Context, m *wirepb.CloneRequest) (*wirepb.Done, error) {
	return runChange(ctx, m.GetMeta(), func(s *nodeSession, meta protocol.Meta) error {
		return s.coord.Clone(ctx, meta, string(m.GetFrom()), string(m.GetTo()))
	})
}

// List implements the service.
func (sv *Server) List(_ *wirepb.ListRequest, stream wirepb.Layouts_ListServer) error {
	s, err := sessionOf(stream.Context())
	if err != nil {
		return err
	}
	all, err := s.coord.List(stream.Context())
	if err != nil {
		return err
	}
	return sendPages(stream, all, statPageSize, func(page *wirepb.StatPage, st protocol.Stat) {
		page.Images = append(page.Images, statOut(st))
	})
}

// Stat implements the service.
func (sv *Server) Stat(ctx context.Context, m *wirepb.StatRequest) (*wirepb.ImageStat, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	st, err := s.coord.Stat(ctx, string(m.GetPath()))
	if err != nil {
		return nil, err
	}
	return statOut(st), nil
}

// Space implements the service.
func (sv *Server) Space(ctx context.Context, r *wirepb.SpaceRequest) (*wirepb.SpaceReply, error) {
	s, err := sessionOf(ctx)
	if err != nil {
		return nil, err
	}
	if r.GetStepsOnly() {
		var files []protocol.ImageID
		for _, id := range r.GetStepsOf() {
			files = append(files, protocol.ImageID(id))
		}
		steps, err := s.coord.Steps(ctx, files...)
		return &wirepb.SpaceReply{Steps: steps}, err
	}
	space, err := s.coord.Space(ctx)
	if err != nil {
		return nil, err
	}
	return &wirepb.SpaceReply{Size: space.Size, Free: space.Free, Sealed: space.Sealed,
		SnapshotReserve: space.SnapshotReserve}, nil
}
