package wire

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wiretest"
	"lunar/internal/clock"
	"lunar/internal/memnet"
	"lunar/internal/seeds"
)

// TestSimulation runs a server and clients with real TLS and gRPC in simulated time, over an
// in-memory network whose delays and breaks follow a seed.
func TestSimulation(t *testing.T) {
	ca := wiretest.NewAuthority(t)
	for _, seed := range seeds.List(t, 10) {
		if t.Failed() {
			return
		}
		synctest.Test(t, func(t *testing.T) { simulate(t, ca, seed) })
	}
}

// simNetwork is a listener whose connections are in memory.
type simNetwork struct {
	incoming chan net.Conn
	closed   chan struct{}

	dials, writes atomic.Int64 // by the nodes
	stalledUntil  atomic.Int64 // Unix nanoseconds

	mu    sync.Mutex // guards what follows
	rng   *rand.Rand
	conns []net.Conn
	down  bool
}

func (n *simNetwork) Accept() (net.Conn, error) {
	select {
	case c := <-n.incoming:
		return c, nil
	case <-n.closed:
		return nil, net.ErrClosed
	}
}

func (n *simNetwork) Close() error   { close(n.closed); return nil }
func (n *simNetwork) Addr() net.Addr { return &net.UnixAddr{Name: "memory", Net: "unix"} }

func (n *simNetwork) dial(ctx context.Context, _ string) (net.Conn, error) {
	n.mu.Lock()
	down := n.down
	n.mu.Unlock()
	if down {
		return nil, errors.New("the network is down")
	}
	near, far := memnet.Pipe()
	select {
	case n.incoming <- far:
	case <-n.closed:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, near)
	n.dials.Add(1)
	c := &slowConn{Conn: near, n: n}
	c.closed, c.close = context.WithCancel(context.Background())
	return c, nil
}

func (n *simNetwork) below(limit int) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.rng.IntN(limit)
}

// cut breaks all connections. With down, new ones are refused.
func (n *simNetwork) cut(down bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down = down
	for _, c := range n.conns {
		_ = c.Close()
	}
	n.conns = nil
}

// stall delays what the nodes send from now on until length has passed.
func (n *simNetwork) stall(length time.Duration) {
	n.stalledUntil.Store(time.Now().Add(length).UnixNano())
}

// slowConn delays what is written to it.
type slowConn struct {
	net.Conn
	n      *simNetwork
	closed context.Context
	close  context.CancelFunc
}

func (c *slowConn) Write(p []byte) (int, error) {
	c.n.writes.Add(1)
	stall := max(0, time.Until(time.Unix(0, c.n.stalledUntil.Load())))
	if clock.Sleep(c.closed, stall+time.Duration(c.n.below(3000))*time.Microsecond) != nil {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}

func (c *slowConn) Close() error {
	c.close()
	return c.Conn.Close()
}

// simNode is a node that attaches and detaches the image.
type simNode struct {
	name   protocol.NodeID
	c      *Client
	h      *fakeHolder
	call   protocol.Call
	holder protocol.HolderID
}

type wireSim struct {
	t     *testing.T
	seed  uint64
	net   *simNetwork
	coord *fakeCoordinator
	image *fakeImage
	nodes []*simNode

	drained sync.Map // the operations that must not take effect any more

	mu    sync.Mutex // guards what follows
	views map[*fakeHolder]bool
}

// simulate runs three volumes on three nodes. Each node's sessions share a link.
func simulate(t *testing.T, ca *wiretest.Authority, seed uint64) {
	cluster := newSimCluster(t, ca, seed, 3, func(o *ServerOptions) { o.Limits.Window = 2000 })
	if seed%4 == 1 {
		cluster.pool.pinging.Store(manyLinks) // as in a large cluster, where idle links send sparse pings
	}
	cluster.serve()
	var volumes []*wireSim
	var all sync.WaitGroup
	for volume, coord := range cluster.coords {
		s := &wireSim{t: t, seed: seed, coord: coord, views: map[*fakeHolder]bool{}, net: cluster.net}
		coord.returned = func(r protocol.Recall) { s.checkRecalled(r.Range) }
		coord.called = s.execute
		s.image = coord.image(t, "a", 64)
		for _, name := range []protocol.NodeID{"n2", "n3", "n4"} {
			s.nodes = append(s.nodes, &simNode{name: name, c: cluster.client(name, volume)})
		}
		volumes = append(volumes, s)
		all.Go(s.run)
	}
	all.Go(cluster.net.disturb)
	all.Wait()
	time.Sleep(5 * time.Second) // for backoff, Hello and resending
	for _, s := range volumes {
		s.check()
	}
}

// disturb breaks and stalls the network.
func (n *simNetwork) disturb() {
	for range 12 {
		time.Sleep(time.Duration(n.below(400)) * time.Millisecond)
		if n.below(3) == 0 {
			length := time.Duration(n.below(1200)) * time.Millisecond
			n.stall(length)
			time.Sleep(length)
			continue
		}
		n.cut(true)
		time.Sleep(time.Duration(n.below(300)) * time.Millisecond)
		n.cut(false)
	}
}

// run concurrently attaches and detaches nodes, abandons writes and changes ranges.
func (s *wireSim) run() {
	var all sync.WaitGroup
	for _, n := range s.nodes {
		all.Go(func() { s.runNode(n) })
		all.Go(func() { s.abandonWrites(n) })
	}
	for worker := range 2 {
		all.Go(func() {
			for range 25 {
				s.change(int64(worker))
			}
		})
	}
	all.Wait()
}

// abandonWrites gives writes up at random moments, and drains them as package volume does.
func (s *wireSim) abandonWrites(n *simNode) {
	for i := range int64(4) {
		time.Sleep(time.Duration(s.net.below(1500)) * time.Millisecond)
		wanted, abandon := context.WithCancelCause(ctx)
		time.AfterFunc(time.Duration(s.net.below(40))*time.Millisecond, func() { abandon(protocol.ErrAbandoned) })
		limited := protocol.WithLimit(wanted, protocol.Limit{Deadline: time.Now().Add(time.Hour)})
		if n.c.WriteBytes(limited, protocol.Call{}, []byte(n.name), i) != nil {
			s.retry(func(ctx context.Context) error { return n.c.Drain(ctx, protocol.Call{}) })
		}
		s.drained.Store(fmt.Sprintf("bytes 0 false %q %d", n.name, i), true)
	}
}

// execute lets a write take some time, and checks that it ends before its node considers it drained.
func (s *wireSim) execute(_ context.Context, operation string) error {
	if strings.HasPrefix(operation, "bytes") {
		time.Sleep(time.Duration(s.net.below(100)) * time.Millisecond)
	}
	if _, late := s.drained.Load(operation); late {
		s.t.Errorf("seed %d: NoLateChange: %s takes effect after its drain", s.seed, operation)
	}
	return nil
}

// runNode attaches and detaches the image, retrying failures as package volume does.
func (s *wireSim) runNode(n *simNode) {
	for range 6 {
		s.attach(n)
		time.Sleep(time.Duration(s.net.below(1500)) * time.Millisecond)
		if s.net.below(3) > 0 {
			s.detach(n)
		} else {
			s.retry(func(ctx context.Context) error { return n.c.Acknowledge(ctx, n.name, 5) })
		}
	}
}

func (s *wireSim) attach(n *simNode) {
	if n.h != nil {
		return
	}
	s.retry(func(ctx context.Context) error {
		h := &fakeHolder{drain: func(ctx context.Context, _ protocol.Recall) error {
			time.Sleep(time.Duration(s.net.below(20)) * time.Millisecond)
			return ctx.Err()
		}}
		g, id, err := n.c.Attach(ctx, n.name, "a", h)
		if err != nil {
			return err
		}
		h.start(s.t, g)
		n.h, n.call, n.holder = h, g.Call, id
		s.mu.Lock()
		defer s.mu.Unlock()
		s.views[h] = true
		return nil
	})
}

func (s *wireSim) detach(n *simNode) {
	s.mu.Lock()
	delete(s.views, n.h)
	s.mu.Unlock()
	s.retry(func(ctx context.Context) error { return n.c.Detach(ctx, n.call, n.holder) })
	n.h = nil
}

func (s *wireSim) retry(try func(ctx context.Context) error) {
	for tries := 0; ; tries++ {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		err := try(ctx)
		cancel()
		if err == nil {
			return
		}
		if !errors.Is(err, protocol.ErrUnreachable) || tries > 100 {
			s.t.Errorf("seed %d: %v", s.seed, err)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// change recalls a range in a worker's half of the image, checks RecallBeforeChange and grants the
// range again.
func (s *wireSim) change(worker int64) {
	time.Sleep(time.Duration(s.net.below(100)) * time.Millisecond)
	at := layout.Range{Off: (worker*32 + int64(s.net.below(32))) * 4096, Len: 4096}
	to := []layout.Extent{{FileOff: at.Off, DevOff: int64(s.net.below(1<<20)) * 4096, Len: at.Len, State: layout.Written}}
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(50+s.net.below(2000))*time.Millisecond)
	defer cancel()
	_ = s.coord.change(ctx, s.image, at, to) // a recall that was not answered changes nothing
}

// checkRecalled checks RecallBeforeChange on every holder in use.
func (s *wireSim) checkRecalled(at layout.Range) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for h := range s.views {
		if !h.waits(at) {
			s.t.Errorf("seed %d: RecallBeforeChange: %v changes while a holder may reach it", s.seed, at)
		}
	}
}

// check verifies that every node agrees with the coordinator.
func (s *wireSim) check() {
	held := 0
	for _, n := range s.nodes {
		if n.h == nil {
			continue
		}
		held++
		n.h.mu.Lock()
		if n.h.refused > 0 || n.h.view.Recalls() > 0 || !slices.Equal(n.h.view.Layout.Extents(), s.image.layout.Extents()) {
			s.t.Errorf("seed %d: node %s: %d grants refused, %d recalls left, generation %d of %d", s.seed, n.name, n.h.refused,
				n.h.view.Recalls(), n.h.view.Layout.Generation, s.image.gen)
		}
		n.h.mu.Unlock()
	}
	if opens := s.coord.opens(s.image); opens != held {
		s.t.Errorf("seed %d: %d holders at the coordinator, %d nodes have it attached", s.seed, opens, held)
	}
}
