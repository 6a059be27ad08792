package mux

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

func TestSlowImageBlocksNoOther(t *testing.T) {
	realAndSimulated(t, setup{}, func(t *testing.T, c *cluster) {
		d := c.path("n2", "v")
		for id, inFlight := range []int{volumeWorkers / 4, window / 2 / minCost} {
			g := c.stall(func(a access) bool { return int(a.Image) == id })
			reads := times(window/minCost+1, func(int) *request { return c.read(d, id, sector) })
			g.await(inFlight)
			c.roundTrip(d, 2)
			c.roundTrip(d, 3)
			if n := int(g.entered.Load()); n != inFlight {
				t.Errorf("image %d has %d operations in flight, want %d", id, n, inFlight)
			}
			g.open()
			expectAll(t, reads, nil)
		}
	})
}

func TestStalledVolumeBlocksNoOther(t *testing.T) {
	realAndSimulated(t, setup{memory: 2 * volumeWorkers * minCost}, func(t *testing.T, c *cluster) {
		d, g := c.path("n2", "v"), c.stall(func(a access) bool { return a.Volume == "v" })
		reads := times(volumeWorkers, func(i int) *request { return c.read(d, 2*i, sector) })
		g.await(volumeWorkers)
		expect(t, c.write(d, 1, pattern(1, sector)).wait(), protocol.ErrUnsent)
		if c.server.Refused() != 1 || c.used() != c.memory/2 {
			t.Errorf("%d refusals with %d bytes in use", c.server.Refused(), c.used())
		}
		c.roundTrip(c.path("n2", "w"), 2)
		c.roundTrip(c.path("n3", "w"), 2)
		g.open()
		expectAll(t, reads, nil)
		c.expectData(d, 1, make([]byte, sector))
	})
}

// Requests beyond a volume's window for all connections wait at the client, so the server need not refuse them.
func TestConnectionsShareTheWindow(t *testing.T) {
	const images, depth = 3 * MaxLinks, 4
	simulate(t, setup{lanes: MaxLinks, memory: 2 * peerWindow}, func(t *testing.T, c *cluster) {
		d, g := c.path("n2", "v"), c.stall(everything)
		reads := times(images*depth, func(i int) *request {
			defer time.Sleep(100 * time.Millisecond) // until it has arrived
			return c.send(d, i%MaxLinks, protocol.Request{Call: image(i % images), Buf: make([]byte, maxPayload)})
		})
		if used := c.used(); used < peerWindow-depth*maxPayload || c.server.Refused() != 0 {
			t.Errorf("%d refusals with %d bytes in use", c.server.Refused(), used)
		}
		g.open()
		expectAll(t, reads, nil)
	})
}

func TestClientThatStopsReadingLosesItsMemory(t *testing.T) {
	simulate(t, setup{memory: 2 << 20}, func(t *testing.T, c *cluster) {
		d := c.path("n2", "v")
		c.roundTrip(d, 1)
		c.network.serverEnd().hold(true)
		for range 200 {
			c.read(d, 1, minCost)
			time.Sleep(time.Millisecond)
		}
		if c.used() != c.memory/2 {
			t.Errorf("the client holds %d of %d bytes", c.used(), c.memory)
		}
		c.roundTrip(c.path("n3", "v"), 1)
		time.Sleep(stallLimit)
		if c.used() != 0 || c.server.Connections() != 1 {
			t.Errorf("%d bytes and %d connections remain", c.used(), c.server.Connections())
		}
	})
}

func TestServerThatStopsReadingLosesItsConnection(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d, p := c.path("n2", "v"), pattern(1, maxPayload)
		c.roundTrip(d, 1)
		c.network.clientEnd().hold(true)
		began := time.Now()
		sent, queued := c.write(d, 1, p), c.write(d, 1, p)
		expect(t, sent.wait(), errUnanswered)
		expect(t, queued.wait(), protocol.ErrUnsent)
		if took := time.Since(began); took != stallLimit {
			t.Errorf("the connection has ended after %v", took)
		}
		c.roundTrip(d, 1)
	})
}

func TestFullSocketBlocksNoLane(t *testing.T) {
	for name, direction := range map[string]int{"requests": toServer, "replies": toClient} {
		t.Run(name, func(t *testing.T) {
			const images = 16
			c := realCluster(t, setup{})
			p := c.proxy()
			d, buf := c.path("n2", "v", p.route), make([]byte, maxPayload)
			expectAll(t, times(images, func(i int) *request { return c.read(d, i, sector) }), nil)
			var sender *conn
			runOn(c.lanes[0], func() error {
				for s := range c.server.conns {
					sender = []*conn{toServer: d.peer.conns[0].conn, toClient: s.conn}[direction]
				}
				return nil
			})
			p.stopReading(direction)
			stuck := times(images, func(i int) *request {
				return c.send(d, 0, protocol.Request{Call: image(i), Buf: buf, Write: direction == toServer})
			})
			c.await("a full socket", func() (full bool) {
				runOn(c.lanes[0], func() error {
					full = sender.sending
					return nil
				})
				return full
			})
			c.roundTrip(c.path("n3", "v"), 1)
			p.stop()
			expectAll(t, stuck, protocol.ErrUnreachable)
			c.await("the memory", func() bool { return c.used() == 0 && c.server.Connections() == 1 })
		})
	}
}

func TestConnectionsAreBounded(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		for range MaxConnections - 1 { // without their receive buffers
			s := &serverConn{}
			expect(t, c.server.add(s), nil)
			defer c.server.remove(s)
		}
		last, refused := c.path("n2", "v"), c.path("n3", "v")
		c.roundTrip(last, 1)
		expect(t, c.read(refused, 1, sector).wait(), protocol.ErrUnsent)
		if n := c.server.Refused(); n != 1 {
			t.Errorf("%d refusals", n)
		}
		last.Close()
		c.roundTrip(refused, 1)
	})
}

// TestLargestClusterFits lets 63 nodes redirect from more lanes than they may have connections, all at once. Room
// remains for as many lost connections.
func TestLargestClusterFits(t *testing.T) {
	const nodes, lanes = 63, MaxLinks + 1
	simulate(t, setup{lanes: lanes}, func(t *testing.T, c *cluster) {
		var reads []*request
		var dialling atomic.Int32
		for node := range nodes {
			name := fmt.Sprint("n", node+2)
			client := c.client(name)
			dial := client.dial
			client.dial = func(ctx context.Context, o nbd.DialOptions) (*nbd.Upgraded, error) {
				dialling.Add(1)
				time.Sleep(time.Second)
				return dial(ctx, o)
			}
			d := c.path(name, "v")
			reads = append(reads, times(lanes, func(lane int) *request {
				return c.send(d, lane, protocol.Request{Call: image(lane), Buf: make([]byte, sector)})
			})...)
		}
		time.Sleep(time.Second / 2)
		if n := dialling.Load(); n != nodes*maxDials {
			t.Errorf("%d handshakes at once, want %d", n, nodes*maxDials)
		}
		expectAll(t, reads, nil)
		const limitOfRelease08 = 1024
		if n := c.server.Connections(); n != nodes*MaxLinks || 2*n > min(MaxConnections, limitOfRelease08) {
			t.Errorf("%d connections", n)
		}
		if idle := slices.Index(c.server.load, 0); idle >= 0 {
			t.Errorf("the server's lane %d has no connection", idle)
		}
	})
}

func TestStreamsAreBounded(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d := c.path("n2", "v")
		c.roundTrip(d, 1)
		for s := range c.server.conns {
			post(s.lane, func() { s.live += maxStreams - 2 })
		}
		c.roundTrip(d, 2)
		expect(t, c.read(d, 3, sector).wait(), protocol.ErrUnsent)
		if n := c.server.Refused(); n != 1 {
			t.Errorf("%d refusals", n)
		}
		expect(t, c.exports.End(t.Context(), "v", "n2"), nil)
		c.roundTrip(d, 3)
	})
}

func TestUnreadRepliesAreBounded(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		must(c.dialSimulated("n2"))
		c.network.serverEnd().hold(true)
		client := newRawPeer(c.network.clientEnd(), fromClient)
		for _, step := range []struct{ frames, connections int }{{maxReplies, 1}, {maxReplies / 8, 0}} {
			for range step.frames {
				client.send(encode(header{kind: kindClose}), nil)
			}
			time.Sleep(time.Second)
			if n := c.server.Connections(); n != step.connections {
				t.Fatalf("%d connections, want %d", n, step.connections)
			}
		}
	})
}
