package gateproc

import (
	"context"
	"fmt"
	"runtime"
	"sync"

	"lunar/datapath/device"
	"lunar/datapath/gate"
	"lunar/datapath/gate/copyserver"
	"lunar/datapath/gate/link"
)

// A node has at most 128 volumes. The bounds leave room for an old array or copy server beside each new one.
const (
	maxArrays = 256
	maxCopies = 256
)

// server is the state of the gate process.
type server struct {
	lunard  *controlSocket
	network *network

	mu     sync.Mutex // guards what follows, and is never held during I/O
	node   string
	arrays map[uint64]*servedArray
	copies map[uint64]*servedCopy
}

type servedCopy struct {
	volume, name string
	server       *copyserver.Server // nil while the disk is being opened
	released     chan struct{}      // nil until it is being closed
	releaseErr   error
}

func newServer(lunard *controlSocket) *server {
	s := &server{lunard: lunard, arrays: map[uint64]*servedArray{}, copies: map[uint64]*servedCopy{}}
	s.network = newNetwork(s.admit)
	return s
}

// handle answers lunard's calls.
func (s *server) handle(ctx context.Context, r request) (reply, error) {
	switch r.Op {
	case opStart:
		s.locked(func() { s.node = r.Node })
		return reply{Report: protect()}, nil
	case opServe:
		return reply{}, s.network.configure(ctx, r.Network, s.ownName())
	case opOpenCopy:
		return s.openCopy(r) //nolint:contextcheck // the copy server outlives the call
	case opCloseCopy:
		return reply{}, s.closeCopy(ctx, r.ID)
	case opNewArray:
		return reply{}, s.newArray(r)
	}
	var g *servedArray
	s.locked(func() { g = s.arrays[r.ID] })
	switch {
	case r.Op == opCloseArray:
		if g != nil {
			g.Close()
			s.locked(func() { delete(s.arrays, r.ID) })
		}
		return reply{}, nil
	case g == nil:
		return reply{}, gate.ErrClosed
	}
	return g.handle(ctx, r)
}

func (s *server) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *server) ownName() (name string) {
	s.locked(func() { name = s.node })
	return name
}

func (s *server) newArray(r request) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.arrays) >= maxArrays {
		return fmt.Errorf("the gate process already has %d arrays", maxArrays)
	}
	s.arrays[r.ID] = newServedArray(s, r.ID, r.Hello, r.Slowdown)
	return nil
}

func (s *server) openCopy(r request) (reply, error) {
	if device.IsMirrorLayer(r.Path) {
		return reply{}, fmt.Errorf("disk %s is part of a mirrored volume, so it cannot hold a copy", r.Path)
	}
	c := &servedCopy{volume: r.Hello.Volume, name: r.Hello.Copy}
	if err := s.reserve(r.ID, c); err != nil {
		return reply{}, err
	}
	opened, err := copyserver.Open(copyserver.Options{Path: r.Path, Volume: c.volume, Copy: c.name, Confirm: s.confirm})
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		delete(s.copies, r.ID)
		return reply{}, err
	}
	c.server = opened
	return reply{Device: opened.Device()}, nil
}

func (s *server) reserve(id uint64, c *servedCopy) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.find(c.volume, c.name) != nil {
		return fmt.Errorf("copy %s of volume %s is served already: %w", c.name, c.volume, copyserver.ErrClaimed)
	}
	if len(s.copies) >= maxCopies {
		return fmt.Errorf("the gate process already serves %d copies", maxCopies)
	}
	s.copies[id] = c
	// A busy ring holds a P, for which the gates would otherwise wait until the runtime's monitor takes it back.
	runtime.GOMAXPROCS(max(runtime.GOMAXPROCS(0), runtime.NumCPU()+len(s.copies)))
	return nil
}

// find includes a server that is closing. If its disk had returned under another path and were served again, a write
// that the old server still has in flight could overwrite one of the new session (rule 6).
func (s *server) find(volume, name string) *servedCopy {
	for _, c := range s.copies {
		if c.volume == volume && c.name == name {
			return c
		}
	}
	return nil
}

func (s *server) closeCopy(ctx context.Context, id uint64) error {
	s.mu.Lock()
	c := s.copies[id]
	if c == nil {
		s.mu.Unlock()
		return nil
	}
	if c.released == nil {
		c.released = make(chan struct{})
		go func() {
			c.releaseErr = c.server.Close(context.WithoutCancel(ctx))
			s.locked(func() { delete(s.copies, id) })
			close(c.released)
		}()
	}
	s.mu.Unlock()
	select {
	case <-c.released:
		return c.releaseErr
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *server) confirm(ctx context.Context, h link.Hello, caller string) error {
	_, err := s.lunard.call(ctx, nil, request{Op: opConfirm, Hello: h, Node: caller})
	return err
}

// admit returns a session with one of this node's copies.
func (s *server) admit(ctx context.Context, h link.Hello, caller string) (link.Session, error) {
	var found *copyserver.Server
	s.locked(func() {
		if c := s.find(h.Volume, h.Copy); c != nil {
			found = c.server
		}
	})
	if found == nil {
		return nil, link.Refuse(link.UnknownCopy, "node %s does not serve copy %s of volume %s",
			s.ownName(), h.Copy, h.Volume)
	}
	return found.Admit(ctx, h, caller)
}
