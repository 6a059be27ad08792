package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wiretest"
	"lunar/internal/clock"
)

// simCluster is a Server with several volumes on a simNetwork, with the default Timing.
type simCluster struct {
	t      *testing.T
	ca     *wiretest.Authority
	net    *simNetwork
	sv     *Server
	coords []*fakeCoordinator // a volume's name is its index
	pool   Pool
}

func newSimCluster(t *testing.T, ca *wiretest.Authority, seed uint64, volumes int, change ...func(*ServerOptions)) *simCluster {
	s := &simCluster{t: t, ca: ca}
	s.net = &simNetwork{incoming: make(chan net.Conn), closed: make(chan struct{}), rng: rand.New(rand.NewPCG(seed, 4))}
	for range volumes {
		s.coords = append(s.coords, newFakeCoordinator(5))
	}
	o := ServerOptions{TLS: ca.Config(t, "n1"), Log: discardLog(), Lookup: func(name string, _ uint64) (Backend, error) {
		i, err := strconv.Atoi(name)
		return s.coords[i], err
	}}
	for _, fn := range change {
		fn(&o)
	}
	var err error
	if s.sv, err = NewServer(o); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *simCluster) serve() {
	served := make(chan error, 1)
	go func() { served <- s.sv.Serve(s.net) }()
	s.t.Cleanup(func() {
		limit, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if err := errors.Join(s.sv.Stop(limit), <-served); err != nil {
			s.t.Error(err)
		}
	})
}

func (s *simCluster) client(node protocol.NodeID, volume int, change ...func(*ClientOptions)) *Client {
	o := ClientOptions{Address: "memory", TLS: s.ca.Config(s.t, string(node)), Volume: strconv.Itoa(volume), Epoch: 5,
		Node: node, Incarnation: 1, Data: noData{}, Dial: s.net.dial, Pool: &s.pool, Log: discardLog()}
	for _, fn := range change {
		fn(&o)
	}
	c, err := Dial(o)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

// connect starts the server, and returns the connected clients of node n2 for all volumes.
func (s *simCluster) connect() (clients []*Client) {
	s.serve()
	for volume := range s.coords {
		clients = append(clients, s.client("n2", volume))
	}
	time.Sleep(time.Second)
	return clients
}

// checkUndisturbed checks that a volume answers a call and a recall promptly, and is still in its first turn.
func (s *simCluster) checkUndisturbed(c *Client, volume int) {
	s.t.Helper()
	coord := s.coords[volume]
	image := coord.image(s.t, "probe", 1)
	limit, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	_, _, err := c.Attach(limit, "n2", "probe", &fakeHolder{})
	at := layout.Range{Len: 4096}
	err = errors.Join(err, coord.change(limit, image, at, hole(at)))
	coord.mu.Lock()
	defer coord.mu.Unlock()
	if err != nil || len(coord.hellos) != 1 {
		s.t.Errorf("volume %d: %d turns, %v", volume, len(coord.hellos), err)
	}
}

func inSimCluster(t *testing.T, volumes int, test func(*testing.T, *simCluster), change ...func(*ServerOptions)) {
	ca := wiretest.NewAuthority(t)
	synctest.Test(t, func(t *testing.T) { test(t, newSimCluster(t, ca, 1, volumes, change...)) })
}

func hang(ctx context.Context, _ string) error {
	<-ctx.Done()
	return ctx.Err()
}

func asChange(ctx context.Context) context.Context {
	return protocol.WithLimit(ctx, protocol.Limit{Deadline: time.Now().Add(time.Hour)})
}

func abandonedAfter(delay time.Duration) context.Context {
	wanted, abandon := context.WithCancelCause(ctx)
	time.AfterFunc(delay, func() { abandon(protocol.ErrAbandoned) })
	return wanted
}

func TestVolumesShareAConnectionAndItsPings(t *testing.T) {
	inSimCluster(t, 32, func(t *testing.T, s *simCluster) {
		clients := s.connect()
		for _, c := range clients {
			c.clock.record(protocol.StampOf(time.Now().Add(time.Hour)), time.Now()) // the pongs must correct it
		}
		_ = clients[0].Close()
		s.sv.End("1", 5)
		time.Sleep(time.Second)
		for volume, c := range clients[2:] {
			if lag := protocol.StampOf(time.Now()) - c.clock.at(time.Now()); lag < 0 || lag > 5 {
				t.Errorf("the clock of volume %d lags by %d ms", volume+2, lag)
			}
		}
		before := s.net.writes.Load()
		time.Sleep(10 * time.Second)
		if writes := s.net.writes.Load() - before; writes > 51 || s.net.dials.Load() != 1 {
			t.Errorf("%d packets in 10 s, on %d connections", writes, s.net.dials.Load())
		}
		s.checkUndisturbed(clients[2], 2)
	})
}

func TestSlowVolumeSparesTheOthers(t *testing.T) {
	inSimCluster(t, 2, func(t *testing.T, s *simCluster) {
		s.coords[0].called = hang
		clients := s.connect()
		wanted := abandonedAfter(5 * time.Second)
		var calls sync.WaitGroup
		calls.Go(func() { _ = clients[0].WriteBytes(asChange(wanted), protocol.Call{}, []byte{1}, 0) })
		time.Sleep(time.Second)
		for range 1000 {
			calls.Go(func() { _, _ = clients[0].Space(wanted) })
		}
		time.Sleep(2 * time.Second)
		s.checkUndisturbed(clients[1], 1)
		calls.Wait()
		s.checkUndisturbed(clients[1], 1)
	})
}

// stuckHolder blocks its session's receiver in the first Publish.
type stuckHolder struct {
	fakeHolder
	release chan struct{}
}

func (h *stuckHolder) Publish(protocol.Grant) { <-h.release }

func TestUnreadSessionSparesTheOthers(t *testing.T) {
	inSimCluster(t, 2, func(t *testing.T, s *simCluster) {
		clients := s.connect()
		coord := s.coords[0]
		image := coord.image(t, "a", 50_000)
		h := &stuckHolder{release: make(chan struct{})}
		defer close(h.release)
		if _, _, err := clients[0].Attach(ctx, "n2", "a", h); err != nil {
			t.Fatal(err)
		}
		for range 6 { // more than the stream's window
			coord.mu.Lock()
			coord.publish(image, layout.Range{Len: image.layout.Size()}, 0)
			coord.mu.Unlock()
			time.Sleep(time.Second)
		}
		s.checkUndisturbed(clients[1], 1)
	})
}

// deafConn stops reading at a given time, and keeps writing.
type deafConn struct {
	net.Conn
	from time.Time
	test context.Context
}

func (c deafConn) Read(p []byte) (int, error) {
	if time.Now().After(c.from) {
		<-c.test.Done()
	}
	return c.Conn.Read(p)
}

func TestPeerThatStopsReadingSparesTheOthers(t *testing.T) {
	inSimCluster(t, 2, func(t *testing.T, s *simCluster) {
		clients := s.connect()
		s.coords[0].image(t, "a", 50_000)
		deaf := s.client("n3", 0, func(o *ClientOptions) {
			o.Timing.Silence = time.Hour
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := s.net.dial(ctx, address)
				return deafConn{conn, time.Now().Add(time.Second), t.Context()}, err
			}
		})
		time.Sleep(2 * time.Second)
		limit, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, _, err := deaf.Attach(limit, "n3", "a", &fakeHolder{}); !errors.Is(err, protocol.ErrUnreachable) {
			t.Error(err)
		}
		attach(t, clients[0], "a")
		s.checkUndisturbed(clients[1], 1)
	})
}

func TestAbandonedCallIsNotDeliveredOnASharedLink(t *testing.T) {
	inSimCluster(t, 2, func(t *testing.T, s *simCluster) {
		s.coords[0].called = func(_ context.Context, operation string) error {
			t.Errorf("%s has arrived", operation)
			return nil
		}
		clients := s.connect()
		s.net.stall(300 * time.Millisecond) // too short for the pings to notice
		err := clients[0].WriteBytes(abandonedAfter(10*time.Millisecond), protocol.Call{}, []byte{1}, 0)
		if !errors.Is(err, protocol.ErrUnreachable) {
			t.Error(err)
		}
		time.Sleep(2 * time.Second)
		s.net.stall(15 * time.Millisecond) // a change gets no time for a ping
		err = clients[0].WriteBytes(asChange(abandonedAfter(10*time.Millisecond)), protocol.Call{}, []byte{1}, 0)
		if !errors.Is(err, protocol.ErrUnreachable) {
			t.Error(err)
		}
		time.Sleep(2 * time.Second)
		if _, err := clients[1].Space(ctx); err != nil || s.net.dials.Load() != 3 {
			t.Errorf("%d connections, %v", s.net.dials.Load(), err)
		}
	})
}

// TestChangeInTransitIsDiscardedWhenItsTurnEnds ends the turn of a change that its own caller has not abandoned.
func TestChangeInTransitIsDiscardedWhenItsTurnEnds(t *testing.T) {
	for cause, endTurn := range map[string]func(*Client){
		"the client closes":         func(c *Client) { _ = c.Close() },
		"another call is abandoned": func(c *Client) { _, _ = c.Space(abandonedAfter(time.Millisecond)) },
	} {
		t.Run(cause, func(t *testing.T) {
			inSimCluster(t, 2, func(t *testing.T, s *simCluster) {
				s.coords[0].called = func(_ context.Context, operation string) error {
					t.Errorf("%s has arrived", operation)
					return nil
				}
				clients := s.connect()
				s.net.stall(15 * time.Millisecond) // a wait for a ping would let the change arrive
				time.AfterFunc(10*time.Millisecond, func() { endTurn(clients[0]) })
				err := clients[0].WriteBytes(asChange(ctx), protocol.Call{}, []byte{1}, 0)
				if !errors.Is(err, protocol.ErrUnreachable) || errors.Is(err, protocol.ErrUnsent) {
					t.Errorf("got %v, want an unanswered change", err)
				}
				time.Sleep(2 * time.Second)
				if _, err := clients[1].Space(ctx); err != nil || s.net.dials.Load() != 2 {
					t.Errorf("%d connections, want 2 after a reset: %v", s.net.dials.Load(), err)
				}
			})
		})
	}
}

// TestEitherEndDetectsASilentLink gives the other end so much patience that it cannot help.
func TestEitherEndDetectsASilentLink(t *testing.T) {
	for _, silence := range []struct{ server, client time.Duration }{{server: time.Hour}, {client: time.Hour}} {
		inSimCluster(t, 3, func(t *testing.T, s *simCluster) {
			s.serve()
			var failed atomic.Int32
			for volume, coord := range s.coords {
				coord.called = hang
				c := s.client("n2", volume, func(o *ClientOptions) { o.Timing.Silence = silence.client })
				go func() {
					if _, err := c.Space(ctx); errors.Is(err, protocol.ErrUnreachable) {
						failed.Add(1)
					}
				}()
			}
			time.Sleep(5 * time.Second)
			early := failed.Load()
			s.net.stall(time.Minute)
			time.Sleep(DefaultSilence + 10*time.Millisecond)
			if early != 0 || failed.Load() != 3 {
				t.Errorf("%+v: %d calls failed before the silence, and %d in all", silence, early, failed.Load())
			}
		}, func(o *ServerOptions) { o.Timing.Silence = silence.server })
	}
}

func TestRevokedNodeOpensNoSessionOnItsLink(t *testing.T) {
	var revoked atomic.Bool
	inSimCluster(t, 2, func(t *testing.T, s *simCluster) {
		s.serve()
		s.checkUndisturbed(s.client("n2", 0), 0)
		revoked.Store(true)
		if _, err := s.client("n2", 1).Space(ctx); !errors.Is(err, protocol.ErrUnsent) {
			t.Error(err)
		}
	}, func(o *ServerOptions) {
		o.TLS.VerifyConnection = func(tls.ConnectionState) error {
			if revoked.Load() {
				return errors.New("revoked")
			}
			return nil
		}
	})
}

// TestThousandsOfImagesInOneSession attaches and recalls more images at once than any of the session's slots hold.
func TestThousandsOfImagesInOneSession(t *testing.T) {
	inSimCluster(t, 1, func(t *testing.T, s *simCluster) {
		c := s.connect()[0]
		coord := s.coords[0]
		slowly := func(ctx context.Context, _ protocol.Recall) error { return clock.Sleep(ctx, 5*time.Second) }
		var all sync.WaitGroup
		for i := range c.opts.Limits.Recalls + 100 {
			path := strconv.Itoa(i)
			image := coord.image(t, path, 1)
			all.Go(func() {
				_, _, err := c.Attach(ctx, "n2", path, &fakeHolder{drain: slowly})
				at := layout.Range{Len: 4096}
				if err := errors.Join(err, coord.change(ctx, image, at, hole(at))); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		s.checkUndisturbed(c, 0)
	})
}

// TestRefusedClientKeepsItsLink retries a term that the server refuses for a minute, with a single handshake.
func TestRefusedClientKeepsItsLink(t *testing.T) {
	var refusals, dials atomic.Int64
	var open atomic.Bool
	inSimCluster(t, 1, func(t *testing.T, s *simCluster) {
		s.serve()
		c := s.client("n2", 0, func(o *ClientOptions) {
			o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
				dials.Add(1)
				return s.net.dial(ctx, address)
			}
		})
		closed := s.client("n3", 0)
		time.Sleep(time.Minute)
		_ = closed.Close()
		open.Store(true)
		time.Sleep(time.Second)
		s.checkUndisturbed(c, 0)
		s.sv.mu.Lock()
		defer s.sv.mu.Unlock()
		if dials.Load() != 1 || refusals.Load() < 100 || len(s.sv.links) != 1 {
			t.Errorf("%d dials for %d refusals; %d links are left", dials.Load(), refusals.Load(), len(s.sv.links))
		}
	}, func(o *ServerOptions) {
		lookup := o.Lookup
		o.Lookup = func(name string, epoch uint64) (Backend, error) {
			if open.Load() {
				return lookup(name, epoch)
			}
			refusals.Add(1)
			return nil, protocol.ErrStale
		}
	})
}

// TestRefusedClientDoesNotDelayAReset closes the only client that could make calls. Calls in transit must be discarded.
func TestRefusedClientDoesNotDelayAReset(t *testing.T) {
	inSimCluster(t, 1, func(t *testing.T, s *simCluster) {
		c := s.connect()[0]
		active, err := c.awaitConn(ctx, "test")
		if err != nil {
			t.Fatal(err)
		}
		refused := newClientConn(c)
		refused.refused.Store(true)
		active.link.join(refused)
		defer active.link.leave(refused)
		if _ = c.Close(); active.link.ctx.Err() == nil {
			t.Error("the link was not reset")
		}
	})
}

// TestNoTurnJoinsALinkThatIsBeingReset joins after leave has decided to reset a link that a refused turn still holds.
func TestNoTurnJoinsALinkThatIsBeingReset(t *testing.T) {
	active, refused := &clientConn{}, &clientConn{}
	refused.refused.Store(true)
	l := &link{ctx: t.Context(), done: make(chan struct{}), users: map[*clientConn]struct{}{active: {}, refused: {}}}
	l.cancel = func(error) {
		if l.join(&clientConn{}) {
			t.Error("a turn has joined the link")
		}
		close(l.done)
	}
	l.leave(active)
	l.leave(refused)
}
