package mux

import (
	"bytes"
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/protocol"
)

func TestRetryAndDrainWaitForAnUnansweredWrite(t *testing.T) {
	for name, lose := range map[string]func(*cluster, *request) *DataPath{
		"abandoned": func(_ *cluster, r *request) *DataPath {
			r.abandon()
			return r.path
		},
		"connection lost": func(_ *cluster, r *request) *DataPath {
			l := r.path.peer.conns[0]
			post(l.lane, func() { l.conn.fail(net.ErrClosed) })
			return r.path
		},
		"data path replaced": func(c *cluster, r *request) *DataPath {
			r.path.Close()
			return c.path("n2", "v")
		},
	} {
		t.Run(name, func(t *testing.T) {
			realAndSimulated(t, setup{}, func(t *testing.T, c *cluster) {
				old, newer := pattern(1, sector), pattern(2, sector)
				g := c.stall(func(a access) bool { return a.kind == kindWrite && bytes.Equal(a.data, old) })
				w := c.write(c.path("n2", "v"), 1, old)
				g.await(1)
				d := lose(c, w)
				expect(t, w.wait(), errUnanswered)
				c.awaitCancellation(d)
				retry := c.write(d, 1, newer)
				drained := background(func() error { return d.Drain(t.Context(), image(1)) })
				c.roundTrip(d, 2)
				expectPending(t, retry.result, drained)
				g.open()
				expect(t, retry.wait(), nil)
				expect(t, receive(drained), nil)
				c.expectData(d, 1, newer)
			})
		})
	}
}

// awaitCancellation waits until a busy machine can no longer cause a reset for silence.
func (c *cluster) awaitCancellation(d *DataPath) {
	l := d.peer.conns[0]
	c.await("the cancellation to end", func() (ended bool) {
		runOn(l.lane, func() error {
			ended = l.cancelled == 0
			return nil
		})
		return ended
	})
}

func TestAbandonedWriteDisturbsNoOtherImage(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d, g, p := c.path("n2", "v"), c.stall(everything), pattern(1, sector)
		w, sibling := c.write(d, 1, p), c.write(d, 1, p)
		others := []*request{c.write(d, 2, p), c.write(c.path("n2", "w"), 1, p), c.write(c.path("n3", "v"), 1, p)}
		g.await(5)
		w.abandon()
		expectAll(t, []*request{w, sibling}, errUnanswered)
		expect(t, d.Drain(t.Context(), image(1)), protocol.ErrUnsent) // after DialTimeout
		g.open()
		expectAll(t, others, nil)
	})
}

func TestAbandonedReadKeepsItsStreamAndReleasesItsBuffer(t *testing.T) {
	realAndSimulated(t, setup{}, func(t *testing.T, c *cluster) {
		d := c.path("n2", "v")
		c.roundTrip(d, 1)
		g := c.stall(everything)
		r, sibling := c.read(d, 1, sector), c.read(d, 1, sector)
		g.await(2)
		r.abandon()
		expect(t, r.wait(), context.Canceled)
		g.open()
		expect(t, sibling.wait(), nil)
		c.await("both replies", func() bool { return c.used() == 0 })
		c.roundTrip(d, 1)
		if !bytes.Equal(r.Buf, make([]byte, sector)) {
			t.Error("the late reply has changed the buffer")
		}
	})
}

func TestDeadlines(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d, limits := c.path("n2", "v"), make(chan protocol.Limit, 1)
		c.store.before(func(ctx context.Context, _ access) error {
			limits <- protocol.LimitOf(ctx)
			return nil
		})
		for id := range 2 {
			write := func(l protocol.Limit) error {
				return d.Write(protocol.WithLimit(t.Context(), l), image(id), pattern(1, sector), 0, false)
			}
			expect(t, write(protocol.Limit{Deadline: time.Now()}), protocol.ErrUnsent)
			stated := protocol.StampOf(time.Now().Add(time.Hour))
			expect(t, write(protocol.Limit{Stated: stated}), nil)
			if got := (<-limits).Deadline; !got.Equal(stated.Time()) {
				t.Errorf("deadline %v, want %v", got, stated.Time())
			}
			expect(t, write(protocol.Limit{}), nil)
			limit := <-limits
			if left := time.Until(limit.Deadline); left.Round(10*time.Millisecond) != protocol.UnstatedWait {
				t.Errorf("a write without a deadline gets %v", left)
			}
			expect(t, c.exports.End(t.Context(), "v", "n2"), nil)
			if !limit.IsAborted() {
				t.Error("the end of the stream has not aborted its limit")
			}
		}
		c.stall(everything)
		began := time.Now()
		expect(t, c.write(d, 3, pattern(1, sector)).wait(), errUnanswered)
		if over := time.Since(began) - d.opts.CallTimeout; over < 0 || over > sweepInterval {
			t.Errorf("the call has ended %v after its timeout", over)
		}
	})
}

func TestSilenceDropsAnAbandonedWrite(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d := c.path("n2", "v")
		c.roundTrip(d, 1)
		socket := c.network.clientEnd()
		socket.hold(true)
		w := c.write(d, 1, pattern(9, 4096))
		synctest.Wait()
		w.abandon()
		expect(t, w.wait(), errUnanswered)
		time.Sleep(silenceLimit + time.Millisecond)
		socket.hold(false)
		time.Sleep(time.Millisecond)
		if c.server.Connections() != 0 || socket.drops.Load() != 1 {
			t.Errorf("%d connections, %d calls of DropQueued", c.server.Connections(), socket.drops.Load())
		}
		c.expectData(d, 1, pattern(1, 4096))
	})
}

// The server's lane is stalled while the write and the reset arrive. Linux still lets it read the write.
func TestWriteBeforeAResetIsNotExecuted(t *testing.T) {
	c := realCluster(t, setup{lanes: 2})
	c.lanes = c.lanes[1:]
	c.client("n2").lanes = func() []lane { return c.lanes }
	d := c.path("n2", "v")
	c.roundTrip(d, 1)
	stalled, resume := context.WithCancel(t.Context())
	defer resume()
	entered := make(chan struct{})
	post(c.server.lanes[0], func() {
		close(entered)
		<-stalled.Done()
	})
	<-entered
	w := c.write(d, 1, pattern(9, 4096))
	for range 2 { // the first turn of the lane queues the write, and the second sends it
		runOn(c.lanes[0], func() error { return nil })
	}
	expect(t, d.Close(), nil)
	expect(t, w.wait(), errUnanswered)
	resume()
	c.await("the stream to end", func() bool { return c.store.opened.Load() == 0 })
	c.expectData(c.path("n2", "v"), 1, pattern(1, 4096))
}

func TestEndWaitsForTheNodesOperations(t *testing.T) {
	realAndSimulated(t, setup{}, func(t *testing.T, c *cluster) {
		d, otherVolume, otherNode := c.path("n2", "v"), c.path("n2", "w"), c.path("n3", "v")
		c.roundTrip(otherVolume, 1)
		c.roundTrip(otherNode, 1)
		g := c.stall(everything)
		w := c.write(d, 1, pattern(1, sector))
		g.await(1)
		ended := background(func() error { return c.exports.End(t.Context(), "v", "n2") })
		expectPending(t, ended)
		g.open()
		expect(t, receive(ended), nil)
		expect(t, w.wait(), nil)
		expect(t, c.write(d, 1, pattern(2, sector)).wait(), protocol.ErrUnsent)
		c.expectData(d, 1, pattern(1, sector))
		c.roundTrip(otherVolume, 1)
		c.roundTrip(otherNode, 1)
	})
}

func TestCancelledOperationNeedsNoWorker(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d, other, g := c.path("n2", "v"), c.path("n3", "v"), c.stall(everything)
		reads := times(volumeWorkers, func(int) *request { return c.read(other, 2, sector) })
		time.Sleep(time.Second)
		w := c.write(d, 2, pattern(1, sector))
		expectPending(t, w.result)
		expect(t, receive(background(func() error { return c.exports.End(t.Context(), "v", "n2") })), nil)
		expect(t, w.wait(), protocol.ErrStale)
		g.open()
		expectAll(t, reads, nil)
		c.expectData(other, 2, make([]byte, sector))
	})
}

func TestSweepFindsACallThatIsStillPosted(t *testing.T) {
	simulate(t, setup{}, func(t *testing.T, c *cluster) {
		d := c.path("n2", "v")
		c.roundTrip(d, 1)
		c.network.clientEnd().hold(true)
		began := time.Now()
		pause(c.lanes[0], 2*time.Millisecond)
		d.Sweep()
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		expect(t, d.Flush(ctx, image(2)), protocol.ErrUnsent)
		if took := time.Since(began); took > 2*time.Millisecond {
			t.Errorf("the cancellation took %v", took)
		}
	})
}
