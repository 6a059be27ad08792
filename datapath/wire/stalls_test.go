package wire

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/proto"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
	"lunar/internal/eventually"
)

// echoingCoordinator answers a report with the report's own stalls, unless the node knows a notice.
type echoingCoordinator struct {
	*fakeCoordinator
	waiting chan context.Context
}

func (c *echoingCoordinator) ExchangeStalls(
	ctx context.Context, _ protocol.NodeID, r protocol.StallReport,
) (protocol.StallNotice, error) {
	if r.Known != 0 {
		c.waiting <- ctx
		<-ctx.Done()
	}
	notice := protocol.StallNotice{
		Version: r.Number, Stalls: r.Stalls, Unknown: []protocol.ImageID{3}, AllUnknown: true,
	}
	return notice, ctx.Err()
}

func newEchoingServer(t *testing.T) (*testServer, *echoingCoordinator) {
	c := &echoingCoordinator{fakeCoordinator: newFakeCoordinator(5), waiting: make(chan context.Context, 1)}
	return newTestServer(t, func(o *ServerOptions) {
		o.Lookup = func(string, uint64) (Backend, error) { return c, nil }
	}), c
}

var someStalls = protocol.Stalls{1: {{Off: 512, Len: 1024}, {Off: 1 << 40, Len: 512}}, 2: {{Len: 4096}}}

// TestStallsPassAStalledTurn exchanges stalls while the next turn waits for a call that is stalled on the disk.
func TestStallsPassAStalledTurn(t *testing.T) {
	p, coordinator := newEchoingServer(t)
	entered, released := make(chan struct{}), make(chan struct{})
	defer close(released)
	coordinator.called = func(context.Context, string) error {
		close(entered)
		<-released
		return nil
	}
	c := p.client()
	failed := make(chan error, 1)
	go func() { failed <- c.WriteBytes(ctx, protocol.Call{}, []byte("x"), 0) }()
	<-entered
	c.link.Load().reset(errBroken)
	if err := <-failed; !errors.Is(err, protocol.ErrUnreachable) {
		t.Fatal(err)
	}
	var got protocol.StallNotice
	eventually.NoError(t, "a notice", func() (err error) {
		got, err = c.ExchangeStalls(ctx, "n2", protocol.StallReport{Epoch: 5, Number: 7, Stalls: someStalls})
		return err
	})
	want := protocol.StallNotice{Version: 7, Stalls: someStalls, Unknown: []protocol.ImageID{3}, AllUnknown: true}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v", got)
	}
}

// TestStallExchangeEndsWithItsLink checks that both ends notice the silence of the other.
func TestStallExchangeEndsWithItsLink(t *testing.T) {
	p, coordinator := newEchoingServer(t)
	c := p.client()
	failed := make(chan error, 1)
	go func() {
		_, err := c.ExchangeStalls(ctx, "n2", protocol.StallReport{Epoch: 5, Known: 1})
		failed <- err
	}()
	call := <-coordinator.waiting
	p.sv.mu.Lock()
	p.sv.links[c.link.Load().id].end(errSilent)
	p.sv.mu.Unlock()
	<-call.Done()
	if err := <-failed; err == nil {
		t.Error("the call has outlasted its link")
	}
}

func TestLastHeardStopsWithTheLink(t *testing.T) {
	p, _ := newEchoingServer(t)
	c := p.client()
	before := time.Now()
	if _, err := c.ExchangeStalls(ctx, "n2", protocol.StallReport{Epoch: 5}); err != nil {
		t.Fatal(err)
	}
	if heard := c.LastHeard(); heard.Before(before) {
		t.Errorf("a coordinator that has just answered was last heard %v ago", time.Since(heard))
	}
	if earlier := c.HeardEarlier(); earlier.IsZero() || earlier.After(c.LastHeard()) {
		t.Errorf("the earlier contact was at %v, and the last at %v", earlier, c.LastHeard())
	}
	l := c.link.Load()
	if err := p.sv.Stop(ctx); err != nil {
		t.Fatal(err)
	}
	<-l.done
	ended := time.Now()
	if heard := c.LastHeard(); heard.After(ended) {
		t.Errorf("a coordinator is heard %v after the end of its link", heard.Sub(ended))
	}
}

// TestStallsOfAnOlderCoordinator checks the error by which a node knows that nobody passes stalls on.
// Until 0.10: only release 0.8 behaves that way.
func TestStallsOfAnOlderCoordinator(t *testing.T) {
	c := newTestServer(t).client()
	if _, err := c.ExchangeStalls(ctx, "n2", protocol.StallReport{Epoch: 5}); !errors.Is(err, unix.EOPNOTSUPP) {
		t.Error(err)
	}
}

// awaitingCoordinator records the nodes of which it expects no report.
type awaitingCoordinator struct {
	*fakeCoordinator
	excused chan protocol.NodeID
}

func (c *awaitingCoordinator) ExpectNoStalls(node protocol.NodeID) { c.excused <- node }

// TestStallsOfAnOlderNode checks that only the Hello of release 0.8 ends the wait for a node's report.
// Until 0.10: only release 0.8 behaves that way.
func TestStallsOfAnOlderNode(t *testing.T) {
	c := &awaitingCoordinator{fakeCoordinator: newFakeCoordinator(5), excused: make(chan protocol.NodeID, 8)}
	p := newTestServer(t, func(o *ServerOptions) {
		o.Lookup = func(string, uint64) (Backend, error) { return c, nil }
	})
	if _, err := p.client().Space(ctx); err != nil {
		t.Fatal(err)
	}
	conn, err := grpc.NewClient(p.addr, grpc.WithTransportCredentials(credentials.NewTLS(p.ca.Config(t, "n3"))))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	api := wirepb.NewLayoutsClient(conn)
	link := openRawLink(t, api)
	stream, err := api.Session(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	hello := &wirepb.Hello{Volume: "v", Epoch: 5, Node: "n3", Incarnation: 1, Link: link}
	if err := stream.Send(&wirepb.FromNode{Body: &wirepb.FromNode_Hello{Hello: hello}}); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the end of a wait", func() bool { return len(c.excused) > 0 })
	if node := <-c.excused; node != "n3" {
		t.Errorf("no report is expected of %s", node)
	}
}

func FuzzStallNotice(f *testing.F) {
	b, err := proto.Marshal(noticeOut(protocol.StallNotice{Version: 1, Stalls: someStalls}))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		var m wirepb.StallNotice
		if proto.Unmarshal(b, &m) != nil {
			return
		}
		n, err := noticeIn(&m)
		if err != nil {
			return
		}
		for _, ranges := range n.Stalls {
			if !reflect.DeepEqual(ranges, ranges.Union(nil).Intersect(layout.Ranges{protocol.Everywhere})) {
				t.Fatalf("%v is not a set of an image's ranges", ranges)
			}
		}
	})
}

func TestMessagesAfterAnOutageCountFromBeforeIt(t *testing.T) {
	timing, began := Timing{}.withDefaults(), time.Now()
	var c *linkContact
	for _, step := range []struct{ at, want time.Duration }{
		{0, 0},
		{timing.Ping, 0},
		{2 * timing.Ping, timing.Ping},
		{6 * timing.Ping, 2 * timing.Ping}, // the outage ends, and its messages arrive together
		{6*timing.Ping + time.Millisecond, 2 * timing.Ping},
		{8 * timing.Ping, 2 * timing.Ping}, // a retransmission
		{10 * timing.Ping, 2 * timing.Ping},
		{11 * timing.Ping, 10 * timing.Ping},
	} {
		c = c.with(began.Add(step.at), timing)
		if got := c.beforeBurst.Sub(began); got != step.want {
			t.Errorf("a message at %v counts from %v, want %v", step.at, got, step.want)
		}
	}
}
