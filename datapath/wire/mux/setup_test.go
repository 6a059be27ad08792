package mux

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/datapath/wire/nbd"
	"lunar/datapath/wire/wiretest"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var quiet = slog.New(slog.DiscardHandler)

// cluster is a coordinator and its clients, either on an engine with TCP and TLS, or simulated.
type cluster struct {
	t       *testing.T
	store   *store
	exports *nbd.Server
	server  *Server
	memory  int64
	lanes   []lane // of the clients
	clients map[string]*Client
	dials   atomic.Int32

	engine  *uring.Engine // nil if simulated
	ca      *wiretest.Authority
	address string
	network *simNetwork // nil unless simulated
}

type setup struct {
	lanes  int // default 1
	memory int64
	nbd    func(*nbd.Options)
	seed   uint64
}

func realCluster(t *testing.T, o setup) *cluster {
	engine := uringtest.Open(t, uring.Options{Rings: o.lanes, Spin: uring.NoSpin, Files: 16})
	c := &cluster{t: t, engine: engine, lanes: lanesOf(engine), ca: wiretest.NewAuthority(t)}
	c.server = NewServer(ServerOptions{Engine: engine, Memory: o.memory, Log: quiet})
	c.start(o, nbd.Options{TLS: c.ca.Config(t, "n1"), RequireTLS: true, Upgrade: c.server.Accept})
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	c.address = listener.Addr().String()
	go c.exports.Serve(listener)
	return c
}

// simulate runs test on the fake clock.
func simulate(t *testing.T, o setup, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		network := newSimNetwork(t, o.seed)
		c := &cluster{t: t, network: network, lanes: network.newLanes(o.lanes), address: "simulated"}
		c.server = newServer(ServerOptions{Memory: o.memory, Log: quiet},
			network.newLanes(o.lanes), make([]laneBuffers, max(o.lanes, 1)))
		c.start(o, nbd.Options{})
		test(t, c)
	})
}

func realAndSimulated(t *testing.T, o setup, test func(*testing.T, *cluster)) {
	t.Run("real", func(t *testing.T) { test(t, realCluster(t, o)) })
	t.Run("simulated", func(t *testing.T) { simulate(t, o, test) })
}

func (c *cluster) start(o setup, options nbd.Options) {
	c.store = &store{lanes: c.server.lanes, sectors: map[sectorKey][]byte{}}
	c.store.size.Store(imageSize)
	c.clients = map[string]*Client{}
	c.memory = c.server.budget.free.Load()
	options.Open = c.store.open
	options.Log = quiet
	if o.nbd != nil {
		o.nbd(&options)
	}
	c.exports = must(nbd.NewServer(options))
	c.t.Cleanup(func() {
		expect(c.t, errors.Join(c.exports.Stop(context.Background()), c.server.Stop(context.Background())), nil)
		c.await("the leak of memory to end", func() bool { return c.used() == 0 })
		if n := c.store.opened.Load(); n != 0 || len(c.server.volumes) != 0 {
			c.t.Errorf("leak of %d exports and %d volumes", n, len(c.server.volumes))
		}
		for node, client := range c.clients {
			if len(client.peers) != 0 {
				c.t.Errorf("leak of a peer on %s", node)
			}
		}
	})
}

func (c *cluster) used() int64 { return c.memory - c.server.budget.free.Load() }

func (c *cluster) await(what string, holds func() bool) {
	c.t.Helper()
	eventually.True(c.t, what, holds)
}

func (c *cluster) client(node string) *Client {
	if c.clients[node] == nil {
		client := NewClient(c.engine)
		dial := client.dial
		if c.network != nil {
			client.lanes = func() []lane { return c.lanes }
			dial = func(context.Context, nbd.DialOptions) (*nbd.Upgraded, error) { return c.dialSimulated(node) }
		}
		client.dial = func(ctx context.Context, o nbd.DialOptions) (*nbd.Upgraded, error) {
			c.dials.Add(1)
			return dial(ctx, o)
		}
		c.clients[node] = client
	}
	return c.clients[node]
}

// path returns a node's DataPath for a volume.
func (c *cluster) path(node, volume string, changes ...func(*DataPathOptions)) *DataPath {
	o := DataPathOptions{Address: c.address, TLS: unusedTLS, Volume: volume, Node: protocol.NodeID(node)}
	if c.ca != nil {
		o.TLS = c.ca.Config(c.t, node)
		o.DialTimeout = eventually.Limit
	}
	for _, change := range changes {
		change(&o)
	}
	d := must(c.client(node).DataPath("n1", o))
	c.t.Cleanup(func() {
		expect(c.t, d.Close(), nil)
		if d.used != [MaxLinks]windowUse{} || d.usedSteps.Load() != 0 {
			c.t.Errorf("leak of the window: %v, %d steps", d.used, d.usedSteps.Load())
		}
	})
	return d
}

func image(id int) protocol.Call { return protocol.Call{Image: protocol.ImageID(id), Epoch: 1} }

// request is a protocol.Request with its owner.
type request struct {
	protocol.Request
	t               *testing.T
	path            *DataPath
	abandoned, done atomic.Bool
	result          chan error
}

func (r *request) Abandoned(time.Time, bool) error {
	if r.done.Load() {
		r.t.Error("violation: a request was used after its completion")
	}
	if r.abandoned.Load() {
		return context.Canceled
	}
	return nil
}

func (r *request) Done(err error) {
	if r.done.Swap(true) {
		r.t.Error("violation: a request has completed twice")
		return
	}
	r.result <- err
}

func (r *request) abandon() {
	r.abandoned.Store(true)
	r.path.Sweep()
}

func (r *request) wait() error { return receive(r.result) }

func (c *cluster) send(d *DataPath, laneIndex int, what protocol.Request) *request {
	r := &request{Request: what, t: c.t, path: d, result: make(chan error, 1)}
	r.Owner = r
	post(c.lanes[laneIndex], func() {
		if !d.Send(laneIndex, &r.Request) {
			r.Done(errDeclined)
		} else if r.done.Load() {
			c.t.Error("violation: a request has completed within Send")
		}
	})
	return r
}

func (c *cluster) write(d *DataPath, id int, p []byte) *request {
	return c.send(d, 0, protocol.Request{Call: image(id), Buf: p, Write: true})
}

func (c *cluster) read(d *DataPath, id, length int) *request {
	return c.send(d, 0, protocol.Request{Call: image(id), Buf: make([]byte, length)})
}

var (
	errDeclined   = errors.New("declined by Send")
	errHangs      = errors.New("the call hangs")
	errUnanswered = errors.New("an error after which the change may still take effect")
)

func background(call func() error) chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	return result
}

func receive(result chan error) error {
	select {
	case err := <-result:
		return err
	case <-time.After(eventually.Limit):
		return errHangs
	}
}

// isUnanswered classifies an error as package volume does.
func isUnanswered(err error) bool {
	return errors.Is(err, protocol.ErrUnreachable) && !errors.Is(err, protocol.ErrUnsent) && !errors.Is(err, protocol.ErrStale)
}

func expect(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) && !(errors.Is(want, errUnanswered) && isUnanswered(got)) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func expectAll(t *testing.T, all []*request, want error) {
	t.Helper()
	for _, r := range all {
		expect(t, r.wait(), want)
	}
}

func times(n int, start func(i int) *request) (all []*request) {
	for i := range n {
		all = append(all, start(i))
	}
	return all
}

// expectPending gives calls some time in which they must not return.
func expectPending(t *testing.T, results ...chan error) {
	t.Helper()
	time.Sleep(30 * time.Millisecond)
	for i, result := range results {
		if len(result) > 0 {
			t.Fatalf("call %d has returned early: %v", i, <-result)
		}
	}
}
