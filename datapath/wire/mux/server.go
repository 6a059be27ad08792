package mux

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/wire/nbd"
	"lunar/internal/fairpool"
	"lunar/internal/memory"
)

const (
	// MaxConnections bounds the connections of a server. It leaves room for lost connections that have not timed out.
	MaxConnections = 1024
	// volumeWorkers bounds a volume's blocking calls, each of which may hold a thread.
	volumeWorkers = 256
)

// ServerOptions configures a Server.
type ServerOptions struct {
	Engine *uring.Engine
	Memory int64        // bytes of requests in progress; default 1/32 of the machine's memory, at least 256 MiB
	Log    *slog.Logger // default slog.Default()
}

// Server serves the connections that an nbd.Server upgrades. It is safe for concurrent use.
type Server struct {
	log      *slog.Logger
	lanes    []lane
	buffers  []laneBuffers // by lane
	budget   memoryBudget
	refused  atomic.Uint64
	stopping atomic.Bool
	running  sync.WaitGroup // connections and streams

	mu      sync.Mutex // guards what follows
	conns   map[*serverConn]struct{}
	load    []int // connections by lane
	volumes map[string]*servedVolume
}

// servedVolume is what the streams of a volume share.
type servedVolume struct {
	id      string
	streams int          // guarded by Server.mu
	used    atomic.Int64 // of the memoryBudget
	workers *fairpool.Pool[protocol.ImageID]
}

// NewServer returns a server. Its method Accept is the Upgrade of an nbd.Server.
func NewServer(o ServerOptions) *Server { return newServer(o, lanesOf(o.Engine), buffersOf(o.Engine)) }

func newServer(o ServerOptions, lanes []lane, buffers []laneBuffers) *Server {
	s := &Server{
		log: cmp.Or(o.Log, slog.Default()), lanes: lanes, buffers: buffers,
		conns: map[*serverConn]struct{}{}, load: make([]int, len(lanes)), volumes: map[string]*servedVolume{},
	}
	s.budget.free.Store(cmp.Or(o.Memory, max(int64(memory.Total()/32), 256<<20)))
	return s
}

// Accept serves the exports of an nbd.Server on a connection that it has upgraded.
func (s *Server) Accept(exports *nbd.Server, u *nbd.Upgraded) error {
	c := &serverConn{server: s, exports: exports, peer: u.Peer, verify: u.Verify, streams: map[uint64]*servedStream{}}
	if err := s.add(c); err != nil {
		return err
	}
	err := runOn(c.lane, func() error {
		if s.stopping.Load() {
			return nbd.ErrStopped
		}
		socket, err := c.lane.attach(u.Conn)
		if err != nil {
			s.refused.Add(1)
			return err
		}
		c.conn = newConn(c.lane, socket, c, u.Secret, fromClient, fromServer)
		return nil
	})
	if err != nil {
		s.remove(c)
	}
	return err
}

// add assigns a connection to the lane that has the fewest.
func (s *Server) add(c *serverConn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping.Load() {
		return nbd.ErrStopped
	}
	if len(s.conns) >= MaxConnections {
		s.refused.Add(1)
		return fmt.Errorf("mux: the limit of %d connections is reached", MaxConnections)
	}
	c.laneIndex = slices.Index(s.load, slices.Min(s.load))
	c.lane = s.lanes[c.laneIndex]
	s.load[c.laneIndex]++
	s.conns[c] = struct{}{}
	s.running.Add(1)
	return nil
}

func (s *Server) remove(c *serverConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.load[c.laneIndex]--
	delete(s.conns, c)
	s.running.Done()
}

func (s *Server) acquireVolume(id string) *servedVolume {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.volumes[id]
	if v == nil {
		v = &servedVolume{id: id, workers: fairpool.New[protocol.ImageID](volumeWorkers)}
		s.volumes[id] = v
	}
	v.streams++
	return v
}

func (s *Server) releaseVolume(v *servedVolume) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v.streams--
	if v.streams == 0 {
		delete(s.volumes, v.id)
	}
}

// Connections returns the number of connections.
func (s *Server) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.conns)
}

// Refused returns how many connections, streams and requests were refused because a bound was reached.
func (s *Server) Refused() uint64 { return s.refused.Load() }

// Stop takes no more requests, answers those in progress, and closes the connections. When ctx ends first, the requests
// are cancelled. Stop still waits for them, because they use Exports.
func (s *Server) Stop(ctx context.Context) error {
	s.mu.Lock()
	s.stopping.Store(true)
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	for _, c := range conns {
		post(c.lane, c.stopWhenIdle)
	}
	inTime := context.AfterFunc(ctx, func() {
		for _, c := range conns {
			c.abort(nbd.ErrStopped)
		}
	})
	s.running.Wait()
	if !inTime() && len(conns) > 0 {
		return fmt.Errorf("mux: stop: requests were cancelled: %w", ctx.Err())
	}
	return nil
}
