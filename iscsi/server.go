package iscsi

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/iscsi/scsi"
)

// Errors that Server's methods return.
var (
	ErrClosed    = errors.New("iscsi: the server is closed")
	ErrNoSession = errors.New("iscsi: no session of this handle")
)

// Server is an iSCSI target node: its portals, its targets and their sessions. All methods may be
// called from any goroutine that is not a lane.
type Server struct {
	opts          Options
	reactors      []*laneReactor
	sessionTable  *sessionTable
	pending       *pendingLogins
	exports       atomic.Pointer[map[string]*Export] // by lower-case name; replaced, never changed
	listeners     atomic.Pointer[[]*portalListener]  // replaced, never changed
	peers         atomic.Pointer[[]Peer]             // replaced, never changed
	chooser       atomic.Pointer[PortalChooser]
	filter        atomic.Pointer[PortalFilter]
	addressFilter atomic.Pointer[AddressFilter]
	group         atomic.Uint32 // of the portals that name none
	openConns     atomic.Int64
	zeroCopyBytes atomic.Int64 // bytes of connections' Pages
	counters      serverCounters
	removed       removedTargets
	pieceSize     int // bytes per piece of a long transfer
	parkedLimit   int // maxParked, except in tests

	// dividePool sets these numbers of bytes. The limits are for each lane.
	laneBudget    int
	overflowLimit int
	heapLimit     int          // of overflow and parked data together
	spare         atomic.Int64 // what no lane has claimed

	mu     sync.Mutex // guards closed and the replacing of exports and portals
	closed bool
	stop   chan struct{} // closed by Close
}

// New makes a server on opts.Lanes; it has no portal and no target yet. The error wraps ErrOptions.
func New(opts Options) (*Server, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	opts.setDefaults()
	s := &Server{
		opts: opts, sessionTable: newSessionTable(), pending: newPendingLogins(opts.MaxPending),
		stop: make(chan struct{}), pieceSize: scsi.MaxData, parkedLimit: maxParked,
	}
	s.dividePool()
	s.exports.Store(&map[string]*Export{})
	s.listeners.Store(&[]*portalListener{})
	s.peers.Store(&[]Peer{})
	s.group.Store(DefaultGroup)
	for _, l := range opts.Lanes {
		r := newReactor(s, l)
		if err := l.Post(r.install); err != nil {
			return nil, fmt.Errorf("iscsi: lane %d: %w", l.Index(), err)
		}
		s.reactors = append(s.reactors, r)
	}
	return s, nil
}

// AddPortal starts accepting on p.Listener. The server owns the listener even if AddPortal fails.
func (s *Server) AddPortal(p Portal) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return errors.Join(ErrClosed, p.Listener.Close())
	}
	own := &portalListener{Portal: p, server: s}
	all := append(slices.Clone(*s.listeners.Load()), own)
	s.listeners.Store(&all)
	own.ended.Add(1)
	go own.serve()
	return nil
}

// RemovePortal stops accepting at addr, an address from Portals. Existing sessions stay.
func (s *Server) RemovePortal(addr net.Addr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := slices.Clone(*s.listeners.Load())
	i := slices.IndexFunc(all, func(p *portalListener) bool { return p.Listener.Addr().String() == addr.String() })
	if i < 0 {
		return fmt.Errorf("iscsi: remove portal %s: %w", addr, net.ErrClosed)
	}
	gone := all[i]
	all = slices.Delete(all, i, i+1)
	s.listeners.Store(&all)
	return gone.close()
}

// Portals returns the listeners' addresses.
func (s *Server) Portals() []net.Addr {
	var addrs []net.Addr
	for _, p := range *s.listeners.Load() {
		addrs = append(addrs, p.Listener.Addr())
	}
	return addrs
}

// AddTarget lets initiators see and use a target. The error wraps ErrTargetExists, ErrBadName or
// ErrBadCredential.
func (s *Server) AddTarget(e Export) error {
	e.Name = strings.ToLower(e.Name)
	if err := e.validate(); err != nil {
		return fmt.Errorf("iscsi: add target: %w", err)
	}
	return s.replaceExports(func(m map[string]*Export) error {
		if m[e.Name] != nil {
			return fmt.Errorf("%w: %s", ErrTargetExists, e.Name)
		}
		m[e.Name] = &e
		s.removed.forget(e.Name)
		return nil
	})
}

// SetAccess changes who may log in to a target from now on; sessions that exist stay.
func (s *Server) SetAccess(name string, a Access) error {
	return s.replaceExports(func(m map[string]*Export) error {
		old := m[strings.ToLower(name)]
		if old == nil {
			return fmt.Errorf("%w: %s", ErrNoTarget, name)
		}
		e := *old
		e.Access = a
		m[e.Name] = &e
		return e.validate()
	})
}

// DropForbidden ends at once the sessions of a target that could not log in now, and waits until
// their commands have ended.
func (s *Server) DropForbidden(ctx context.Context, name string) error {
	forbidden := slices.DeleteFunc(s.sessionTable.list(strings.ToLower(name)), s.admits)
	for _, x := range forbidden {
		x.conn.post(func() { x.conn.close(errDropped) })
	}
	return s.await(ctx, func() bool {
		return !slices.ContainsFunc(forbidden, func(x *session) bool { return s.sessionTable.get(x.tsih) == x })
	})
}

// admits reports whether a session's target still exists and allows its initiator and its credentials.
func (s *Server) admits(x *session) bool {
	if x.discovery {
		return true
	}
	e := s.export(x.key.target)
	return e != nil && e.Target == x.export.Target && e.allowsFrom(x.key.initiator, x.conn.remote) && e.accepts(x.creds)
}

// AddressFilter reports whether initiators may log in at an address of this machine. It runs on a lane, so it must
// not block.
type AddressFilter func(local netip.Addr) bool

// SetAddressFilter refuses all logins, also for discovery, at the addresses that filter rejects. It ends the sessions
// at those addresses without waiting for them. Call it again when the filter's answers change.
func (s *Server) SetAddressFilter(filter AddressFilter) {
	s.addressFilter.Store(&filter)
	for _, x := range s.sessionTable.list("") {
		if !s.servesAt(x.conn.local) {
			x.conn.post(func() { x.conn.close(errDropped) })
		}
	}
}

func (s *Server) servesAt(local net.Addr) bool {
	filter := s.addressFilter.Load()
	called, isTCP := local.(*net.TCPAddr)
	return filter == nil || *filter == nil || !isTCP || (*filter)(called.AddrPort().Addr().Unmap())
}

// RemoveTarget hides a target, asks its initiators to log out, and waits for its last session to
// end. It drops sessions that stay longer than Options.LogoutTime. If ctx ends first, the target
// stays hidden and its sessions end in the background.
func (s *Server) RemoveTarget(ctx context.Context, name string) error {
	name = strings.ToLower(name)
	err := s.replaceExports(func(m map[string]*Export) error {
		if m[name] == nil {
			return fmt.Errorf("%w: %s", ErrNoTarget, name)
		}
		delete(m, name)
		return nil
	})
	if err != nil {
		return err
	}
	return s.endSessions(ctx, name)
}

// Targets returns the names of the targets, sorted.
func (s *Server) Targets() []string { return slices.Sorted(maps.Keys(*s.exports.Load())) }

func (s *Server) replaceExports(change func(map[string]*Export) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return ErrClosed
	}
	m := maps.Clone(*s.exports.Load())
	if err := change(m); err != nil {
		return err
	}
	s.exports.Store(&m)
	return nil
}

func (s *Server) export(name string) *Export { return (*s.exports.Load())[strings.ToLower(name)] }

func (s *Server) endSessions(ctx context.Context, target string) error {
	left := func() bool {
		all := s.sessionTable.list(target)
		for _, x := range all {
			if x.logoutRequested.CompareAndSwap(false, true) {
				x.conn.post(x.conn.requestLogout)
			}
		}
		return len(all) == 0
	}
	if err := s.await(ctx, left); err != nil {
		return fmt.Errorf("iscsi: sessions of %s are still ending: %w", target, err)
	}
	return nil
}

// Close stops accepting, asks every initiator to log out, lets running commands finish and closes
// the connections. It returns when the last one is gone or ctx ends. In that case it closes the
// remaining connections at once, and only their backend calls are still outstanding.
func (s *Server) Close(ctx context.Context) error {
	if !s.markClosed() {
		return ErrClosed
	}
	var errs []error
	for _, p := range *s.listeners.Load() {
		errs = append(errs, p.close())
	}
	s.onReactors((*laneReactor).requestLogoutAll)
	none := func() bool { return s.openConns.Load() == 0 }
	if err := s.await(ctx, none); err != nil {
		s.onReactors((*laneReactor).closeAll)
		errs = append(errs, fmt.Errorf("iscsi: close: %d connections were cut: %w", s.openConns.Load(), err))
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		errs = append(errs, s.await(last, none))
	}
	return errors.Join(errs...)
}

func (s *Server) markClosed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.closed = true
	close(s.stop)
	s.sessionTable.close()
	return true
}

func (s *Server) onReactors(fn func(*laneReactor)) {
	for _, r := range s.reactors {
		_ = r.lane.Post(func() { fn(r) })
	}
}

// pollInterval is how often await checks its condition.
const pollInterval = 5 * time.Millisecond

func (s *Server) await(ctx context.Context, done func() bool) error {
	t := time.NewTicker(pollInterval)
	defer t.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.C:
		}
	}
	return nil
}

// pause waits between two failed accepts.
func (s *Server) pause(d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-s.stop:
	}
}

// maxRefusedConns bounds the connections beyond MaxConnections that stay open until their login is
// refused. Further ones are closed at once.
const maxRefusedConns = 64

// adopt takes an accepted connection over from the net package.
func (s *Server) adopt(p *portalListener, nc net.Conn) {
	remote, local := nc.RemoteAddr(), nc.LocalAddr()
	fd, err := detach(nc)
	if err != nil {
		s.opts.Log.Warn("iscsi: connection lost at accept", "remote", remote, "error", err)
		return
	}
	s.awaitEvictions()
	s.admit(p, fd, remote, local)
}

// evictionLimit bounds awaitEvictions.
const evictionLimit = time.Second

// awaitEvictions lets the lanes catch up with a flood. An evicted connection counts until its lane has closed it, so
// the next one would be dropped, although a pending login can make room for it.
func (s *Server) awaitEvictions() {
	isBehind := func() bool {
		return int(s.openConns.Load()) >= s.opts.MaxConnections+maxRefusedConns && !s.pending.isEmpty()
	}
	for began := time.Now(); isBehind() && time.Since(began) < evictionLimit; {
		time.Sleep(pollInterval)
	}
}

// admit hands a connection, its descriptor included, to the least loaded lane.
func (s *Server) admit(p *portalListener, fd int, remote, local net.Addr) {
	n := int(s.openConns.Add(1))
	if n > s.opts.MaxConnections+maxRefusedConns {
		s.dropAccepted(fd)
		return
	}
	setTCPOptions(fd, s.opts.StallTime)
	r := s.leastLoaded()
	r.load.Add(1)
	c := newConn(r, p, remote, local)
	c.refused = n > s.opts.MaxConnections && !s.evict(s.pending.evictFromLargest())
	if !c.refused {
		s.evict(s.pending.add(c))
	}
	if err := r.lane.Post(func() { c.open(fd) }); err != nil {
		_ = unix.Close(fd)
		c.leaveServer()
	}
}

// evict closes c to make room for a new connection. It returns false if c is nil.
func (s *Server) evict(c *conn) bool {
	if c == nil {
		return false
	}
	s.counters.refused.Add(1)
	c.evict()
	return true
}

func (s *Server) dropAccepted(fd int) {
	_ = unix.Close(fd)
	s.openConns.Add(-1)
}
