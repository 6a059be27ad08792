package mux

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

func TestRoundTrips(t *testing.T) {
	c := realCluster(t, setup{lanes: MaxLinks + 1})
	d := c.path("n2", "v")
	sizes := []int{0, sector, 4096, 8 << 10, 8<<10 + sector, 128 << 10, 256<<10 - sector, 256 << 10, maxPayload}
	for from := range c.lanes {
		at := func(i int) protocol.Request {
			return protocol.Request{Call: image(from), Off: int64(i) * maxPayload, Buf: make([]byte, sizes[i])}
		}
		writes := times(len(sizes), func(i int) *request {
			r := at(i)
			r.Write = true
			r.Buf = pattern(100*from+i, sizes[i])
			return c.send(d, from, r)
		})
		expectAll(t, writes, nil)
		for i, r := range times(len(sizes), func(i int) *request { return c.send(d, i%len(c.lanes), at(i)) }) {
			expect(t, r.wait(), nil)
			if !bytes.Equal(r.Buf, writes[i].Buf) {
				t.Fatalf("%d bytes from lane %d differ", sizes[i], from)
			}
		}
	}
	for i, size := range append(sizes, 2*maxPayload+sector) {
		expect(t, d.Write(t.Context(), image(i), pattern(i, size), 0, false), nil)
		c.expectData(d, i, pattern(i, size))
	}
	expect(t, c.read(d, 1, maxPayload+sector).wait(), errDeclined)
}

func TestCallsReachTheExport(t *testing.T) {
	c, ctx := realCluster(t, setup{}), t.Context()
	d, seen := c.path("n2", "v"), make(chan access, 8)
	c.store.before(func(_ context.Context, a access) error {
		seen <- a
		return nil
	})
	for id := range 2 {
		expect(t, d.Write(ctx, image(id), pattern(1, sector), 0, false), nil)
		expect(t, d.Write(ctx, image(id), pattern(1, sector), 3<<30, true), nil)
		expect(t, d.Flush(ctx, image(id)), nil)
		expect(t, d.Drain(ctx, image(id)), nil)
		expect(t, d.Unmap(ctx, image(id), []layout.Range{{Len: sector}, {Off: maxUnmap, Len: maxUnmap + sector}}), nil)
		for _, want := range []access{
			{kind: kindWrite}, {kind: kindWrite, off: 3 << 30, fua: true}, {kind: kindFlush}, {kind: kindUnmap, length: sector},
			{kind: kindUnmap, off: maxUnmap, length: maxUnmap}, {kind: kindUnmap, off: 2 * maxUnmap, length: sector},
		} {
			if a := <-seen; a.kind != want.kind || a.off != want.off || a.length != want.length || a.fua != want.fua {
				t.Fatalf("got %#v, want %#v", a, want)
			}
		}
	}
}

func TestErrorsKeepTheirCause(t *testing.T) {
	c, ctx, p := realCluster(t, setup{}), t.Context(), make([]byte, sector)
	d := c.path("n2", "v")
	expect(t, d.Flush(ctx, image(missingImage)), unix.ENOENT)
	for _, off := range []int64{-sector, 1, imageSize, 1<<63 - sector} {
		expect(t, d.Read(ctx, image(1), p, off), unix.EINVAL)
	}
	expect(t, d.Write(ctx, image(1), p, imageSize, false), unix.ENOSPC)
	c.store.size.Add(sector)
	expect(t, d.Write(ctx, image(1), p, imageSize, false), nil)
	for _, err := range []error{unix.EIO, unix.ENOSPC, unix.EPERM, protocol.ErrStale, protocol.ErrLoading} {
		c.store.before(func(context.Context, access) error { return err })
		expect(t, d.Read(ctx, image(1), p, 0), err)
		expect(t, d.Write(ctx, image(2), p, 0, false), err)
	}
	if n := c.dials.Load(); n != 1 {
		t.Errorf("%d dials", n)
	}
}

func TestLongMessageKeepsItsCause(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		c.store.before(func(context.Context, access) error {
			return fmt.Errorf("%s: %w", strings.Repeat("x", maxMessage), protocol.ErrLoading)
		})
		expect(t, c.read(c.path("n2", "v"), 1, sector).wait(), protocol.ErrLoading)
	})
}

func TestImagesShareConnections(t *testing.T) {
	const images = 2000
	c := realCluster(t, setup{lanes: MaxLinks + 1})
	paths := []*DataPath{c.path("n2", "a"), c.path("n2", "b"), c.path("n2", "c"), c.path("n2", "d")}
	expectAll(t, times(images, func(i int) *request {
		return c.send(paths[i%4], i%len(c.lanes), protocol.Request{Call: image(i / 4), Buf: pattern(i, sector), Write: true})
	}), nil)
	for i, r := range times(images, func(i int) *request { return c.read(paths[i%4], i/4, sector) }) {
		if err := r.wait(); err != nil || !bytes.Equal(r.Buf, pattern(i, sector)) {
			t.Fatalf("image %d has the wrong data: %v", i, err)
		}
	}
	if c.dials.Load() != MaxLinks || c.server.Connections() != MaxLinks || c.store.opened.Load() != images {
		t.Errorf("%d dials, %d connections, %d exports", c.dials.Load(), c.server.Connections(), c.store.opened.Load())
	}
}

func TestNewIncarnationDialsAgain(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		for _, incarnation := range []uint64{1, 1, 2} {
			c.roundTrip(c.path("n2", "v", func(o *DataPathOptions) { o.Incarnation = incarnation }), 1)
			if dials := uint64(c.dials.Load()); dials != incarnation {
				t.Errorf("%d dials after a request of incarnation %d", dials, incarnation)
			}
		}
	})
}

func TestIdleStreamsAndConnectionsClose(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d := c.path("n2", "v")
		c.roundTrip(d, 1)
		time.Sleep(40 * time.Second)
		c.roundTrip(d, 2)
		for _, want := range []int{1, 0} {
			time.Sleep(35 * time.Second)
			if int(c.store.opened.Load()) != want || c.server.Connections() != want {
				t.Fatalf("%d exports on %d connections, want %d", c.store.opened.Load(), c.server.Connections(), want)
			}
		}
		c.roundTrip(d, 1)
	})
}

func TestCloseEndsOnlyItsVolume(t *testing.T) {
	realAndSimulated(t, setup{}, func(t *testing.T, c *cluster) {
		d, other := c.path("n2", "v"), c.path("n2", "w")
		g := c.stall(func(a access) bool { return a.Volume == "v" })
		r := c.read(d, 1, sector)
		g.await(1)
		expect(t, d.Close(), nil)
		expect(t, r.wait(), nbd.ErrClosed)
		expect(t, c.read(d, 1, sector).wait(), nbd.ErrClosed)
		c.roundTrip(other, 1)
		expect(t, other.Close(), nil)
		c.await("the only connection to close", func() bool { return c.server.Connections() == 0 && c.dials.Load() == 1 })
	})
}

func TestCloseEndsADial(t *testing.T) {
	c := realCluster(t, setup{})
	p := c.proxy()
	p.stopReading(toClient)
	d := c.path("n2", "v", p.route)
	r := c.read(d, 1, sector)
	c.await("the handshake", func() bool { return c.exports.Connections() == 1 })
	expect(t, d.Close(), nil)
	expect(t, r.wait(), nbd.ErrClosed)
}

func TestDialsBackOff(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d, began := c.path("n2", "v"), time.Now()
		c.network.down.Store(true)
		for range 20 {
			expect(t, c.read(d, 1, sector).wait(), protocol.ErrUnsent)
		}
		if took := time.Since(began); took < 10*maxBackoff || took > 20*maxBackoff {
			t.Errorf("20 dials in %v", took)
		}
		c.network.down.Store(false)
		c.roundTrip(d, 1)
	})
}

func TestStopAnswersRunningRequests(t *testing.T) {
	realAndSimulated(t, setup{}, func(t *testing.T, c *cluster) {
		d, g := c.path("n2", "v"), c.stall(everything)
		w := c.write(d, 1, pattern(1, sector))
		g.await(1)
		stopped := background(func() error { return c.server.Stop(t.Context()) })
		c.await("Stop to begin", c.server.stopping.Load)
		expect(t, c.read(d, 1, sector).wait(), protocol.ErrUnsent)
		expectPending(t, stopped)
		g.open()
		expect(t, w.wait(), nil)
		expect(t, receive(stopped), nil)
		expect(t, c.read(d, 2, sector).wait(), protocol.ErrUnsent)
	})
}

func TestCancelledStopWaitsForTheDisk(t *testing.T) {
	realAndSimulated(t, setup{}, func(t *testing.T, c *cluster) {
		g := c.stall(everything)
		w := c.write(c.path("n2", "v"), 1, pattern(1, sector))
		g.await(1)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		stopped := background(func() error { return c.server.Stop(ctx) })
		expect(t, w.wait(), errUnanswered)
		expectPending(t, stopped)
		g.open()
		expect(t, receive(stopped), context.Canceled)
	})
}
