package datapath

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/datapath/wire"
	"lunar/datapath/wire/mux"
	"lunar/datapath/wire/nbd"
	"lunar/datapath/wire/wiretest"
	"lunar/internal/eventually"
)

// overWire makes every node remote, with a real connection to its coordinator. redirected makes the
// coordinator grant it nothing. The tests below set both while they run.
var overWire, redirected bool

// anyNodeTests must pass on every node, wherever the coordinator is.
var anyNodeTests = map[string]func(*testing.T){
	"IOSpansExtents":    TestIOSpansExtents,
	"BadCalls":          TestBadCalls,
	"ResizeWhileOpen":   TestResizeWhileOpen,
	"Snapshot":          TestSnapshotStaysWhenItsOriginIsWritten,
	"FullVolume":        TestFullVolume,
	"CompareAndWrite":   TestCompareAndWriteCounts,
	"RedirectByRequest": TestRedirectByRequest,
	"ThickAndEager":     TestThickAndEager,
	"Copy":              TestCopyIsReflink,
	"Recall":            TestRecallAgainstSubmission,
	"Model":             TestAgainstModel,
}

// untilDirect repeats an I/O until it is direct. On the coordinator's node it is so at once. A
// remote node is granted a region on demand, some time after its blocks were allocated.
func (n *node) untilDirect(im *volume.Image, io func()) {
	n.t.Helper()
	if n.term.SharedKernel {
		io()
		return
	}
	tries := 0
	eventually.True(n.t, "a direct I/O to "+im.Path(), func() bool {
		tries++
		before := n.vol.Status()
		io()
		now := n.vol.Status()
		return now.DirectRead != before.DirectRead || now.DirectWrite != before.DirectWrite
	})
	if !n.remote && tries > 1 {
		n.t.Errorf("the coordinator's node needed %d tries", tries)
	}
}

// TestOverTheWire runs anyNodeTests on a remote node that does direct I/O.
func TestOverTheWire(t *testing.T) {
	loopdev.NeedsDirect(t)
	overWire = true
	defer func() { overWire = false }()
	for name, test := range anyNodeTests {
		t.Run(name, test)
	}
}

// TestRedirectedOverTheWire runs anyNodeTests on a remote node that is granted nothing.
func TestRedirectedOverTheWire(t *testing.T) {
	overWire, redirected = true, true
	defer func() { overWire, redirected = false, false }()
	for name, test := range anyNodeTests {
		if name != "RedirectByRequest" { // already redirected
			t.Run(name, test)
		}
	}
}

// connectOverWire connects the volume to its coordinator as between two nodes: one connection for
// layouts and changes, others for redirected I/O.
func (n *node) connectOverWire() {
	n.t.Helper()
	ca := wiretest.NewAuthority(n.t)
	stopCalls, calls := n.serveCalls(ca)
	stopData, data := n.serveData(ca)
	c, err := wire.Dial(wire.ClientOptions{Address: calls, TLS: ca.Config(n.t, "n2"), Volume: n.options.Name, Epoch: n.coord.Epoch(),
		Node: "n2", Incarnation: 1, Data: data, Sentinels: coordinator.Sentinels(), Log: discardLogger()})
	if err != nil {
		n.t.Fatal(err)
	}
	n.options.Node, n.options.Coordinator = "n2", c
	n.closeWire = func() {
		limit, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		_ = c.Close()
		if err := errors.Join(data.Close(), stopCalls(limit), stopData(limit)); err != nil {
			n.t.Error(err)
		}
	}
}

// serveCalls serves the coordinator's calls; stop ends that.
func (n *node) serveCalls(ca *wiretest.Authority) (stop func(context.Context) error, address string) {
	n.t.Helper()
	epoch := n.coord.Epoch()
	sv, err := wire.NewServer(wire.ServerOptions{TLS: ca.Config(n.t, "n1"), Sentinels: coordinator.Sentinels(), Log: discardLogger(),
		Lookup: func(volume string, of uint64) (wire.Backend, error) {
			if of != epoch {
				return nil, fmt.Errorf("%s: epoch %d in %d: %w", volume, of, epoch, protocol.ErrStale)
			}
			return n.coord, nil
		}})
	if err != nil {
		n.t.Fatal(err)
	}
	l, served := listen(n.t, sv.Serve)
	return func(ctx context.Context) error { return errors.Join(sv.Stop(ctx), <-served) }, l
}

// serveData serves redirected I/O, and dials it; stop ends that.
func (n *node) serveData(ca *wiretest.Authority) (stop func(context.Context) error, d *mux.DataPath) {
	n.t.Helper()
	streams := mux.NewServer(mux.ServerOptions{Engine: n.engine, Log: discardLogger()})
	sv, err := nbd.NewServer(nbd.Options{TLS: ca.Config(n.t, "n1"), RequireTLS: true, Upgrade: streams.Accept, Log: discardLogger(),
		Open: func(_ context.Context, name string, _ nbd.Peer) (nbd.Export, error) {
			parsed, err := nbd.ParseName(name)
			call := protocol.Call{Image: parsed.Image, Epoch: parsed.Epoch, Once: protocol.Once{Node: parsed.Node}}
			return &nbd.Image{To: n.coord, Call: call, About: nbd.Info{Block: 512}, Layout: n.layoutOf(call),
				Carry: func(lane int, done func([]*protocol.Transfer)) nbd.Carrier { return n.coord.Carrier(call, lane, done) }}, err
		}})
	if err != nil {
		n.t.Fatal(err)
	}
	l, served := listen(n.t, sv.Serve)
	d, err = mux.NewClient(n.engine).DataPath("n1", mux.DataPathOptions{Address: l, TLS: ca.Config(n.t, "n2"),
		Volume: n.options.Name, Node: "n2", Incarnation: 1})
	if err != nil {
		n.t.Fatal(err)
	}
	return func(ctx context.Context) error {
		err := errors.Join(sv.Stop(ctx), streams.Stop(ctx))
		if ended := <-served; !errors.Is(ended, nbd.ErrStopped) {
			err = errors.Join(err, ended)
		}
		return err
	}, d
}

// layoutOf returns a function that yields the coordinator's current layout of an image, or one of
// unlimited size after the term.
func (n *node) layoutOf(call protocol.Call) func() *layout.Layout {
	endless, _ := layout.New(layout.MaxSize, []layout.Extent{{Len: layout.MaxSize, State: layout.Withheld}})
	return func() *layout.Layout {
		if l, err := n.coord.Layout(call); err == nil {
			return l
		}
		return endless
	}
}

// listen starts a server on a local port.
func listen(t testing.TB, serve func(net.Listener) error) (address string, served chan error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served = make(chan error, 1)
	go func() { served <- serve(l) }()
	return l.Addr().String(), served
}
