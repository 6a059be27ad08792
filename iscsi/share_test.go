package iscsi

import (
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/memnet"
	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// sizedBuffers are testBuffers that tell their limit.
type sizedBuffers struct{ *testBuffers }

func (b sizedBuffers) Size() int64 { return int64(b.limit) }

// sharedPool is a server with SizedBuffers. It waits an hour for dead sessions.
type sharedPool struct {
	*testServer
	sessions int
}

func newSharedPool(t *testing.T, mib, lanes int) *sharedPool {
	var more []*testLane
	f := newFakeClockServer(t, func(o *Options) {
		pool := sizedBuffers{o.Buffers.(*testBuffers)}
		pool.setLimit(mib << 20)
		o.Buffers, o.Lanes = pool, o.Lanes[:min(lanes, len(o.Lanes))]
		for i := len(o.Lanes); i < lanes; i++ {
			l := newTestLane(t, i)
			more, o.Lanes = append(more, l), append(o.Lanes, l)
		}
	})
	f.lanes = append(f.lanes, more...)
	return &sharedPool{testServer: f}
}

// withSharedPool runs a test with one lane and the smallest default pool.
func withSharedPool(t *testing.T, test func(*testing.T, *sharedPool)) {
	synctest.Test(t, func(t *testing.T) {
		p := newSharedPool(t, 32, 1)
		p.onLanes(func() { p.server.overflowLimit = 8 << 20 })
		test(t, p)
	})
}

// login opens n sessions, each with an initiator name of its own. The hosts share an IPv6 network.
func (p *sharedPool) login(host, n int, keys ...string) (all []*rawInitiator) {
	p.connect = func() (net.Conn, error) {
		ours, theirs := memnet.Pipe()
		from := &net.TCPAddr{IP: net.ParseIP(fmt.Sprint("2001:db8::", host)), Port: 1024 + p.sessions}
		p.server.admit(&portalListener{server: p.server}, descriptorOf(theirs), from, theirs.LocalAddr())
		return ours, nil
	}
	for range n {
		p.sessions++
		c := p.dial()
		c.name = fmt.Sprint(testInitiator, p.sessions)
		c.login(keys...)
		c.clearAttention()
		all = append(all, c)
	}
	return all
}

const largeBlocks = scsi.MaxData / 512

// lastCommands are what a session sends 32 times before it dies.
var lastCommands = map[string]func(*rawInitiator){
	"large reads": func(c *rawInitiator) { c.send(c.command(read10(0, largeBlocks), pdu.FlagRead, scsi.MaxData), nil) },
	"small reads": func(c *rawInitiator) { c.send(c.command(read10(0, 128), pdu.FlagRead, 128*512), nil) },
	"large writes": func(c *rawInitiator) {
		c.send(c.command(write10(0, largeBlocks), pdu.FlagWrite, scsi.MaxData), pattern(512, 0))
	},
	"small writes": func(c *rawInitiator) { c.send(c.command(write10(0, 9), pdu.FlagWrite, 9*512), nil) },
}

func die(sessions []*rawInitiator, last func(*rawInitiator)) {
	for _, c := range sessions {
		for range 32 {
			last(c)
		}
		synctest.Wait()
	}
}

// writeLarge completes n large writes that are under way together.
func (c *rawInitiator) writeLarge(n int) {
	c.t.Helper()
	for range n {
		lastCommands["large writes"](c)
	}
	for n > 0 {
		switch a := c.recv(); {
		case a.Opcode() == pdu.OpR2T:
			r := pdu.R2T{Header: &a.Header}
			c.dataOut(a.ITT(), a.TTT(), 0, int(r.Offset()), make([]byte, r.Length()), true)
		case a.Opcode() == pdu.OpSCSIResponse && a.scsiStatus() == scsi.Good:
			n--
		default:
			c.t.Fatalf("got %v with status %v", a.Opcode(), a.scsiStatus())
		}
	}
}

func TestDeadHostLeavesBuffersForOthers(t *testing.T) {
	for name, last := range lastCommands {
		t.Run(name, func(t *testing.T) {
			withSharedPool(t, func(t *testing.T, p *sharedPool) {
				healthy := p.login(1, 1)[0]
				die(p.login(2, 300), last)
				healthy.read(0, largeBlocks)
				healthy.writeLarge(16)
				if n := p.buffers.refusals(); n > 0 {
					t.Errorf("the pool was empty %d times", n)
				}
			})
		})
	}
}

func TestHostWithTwoDeadPathsLeavesBuffers(t *testing.T) {
	withSharedPool(t, func(_ *testing.T, p *sharedPool) {
		healthy := p.login(1, 1)[0]
		die(append(p.login(2, 50), p.login(3, 50)...), lastCommands["large reads"])
		healthy.writeLarge(16)
	})
}

func TestStoppedSessionsLeaveBuffersForTheirHost(t *testing.T) {
	for stopped, blocks := range map[int]int{3: largeBlocks, 300: 8} {
		withSharedPool(t, func(_ *testing.T, p *sharedPool) {
			all := p.login(1, 1+stopped)
			die(all[1:], lastCommands["large reads"])
			all[0].read(0, blocks)
		})
	}
}

// The commands that wait for a dead host's share do not slow the lane's batches, and end with their sessions.
func TestCommandsWaitWithTheirHost(t *testing.T) {
	withSharedPool(t, func(t *testing.T, p *sharedPool) {
		dead := p.login(1, 20)
		die(dead, lastCommands["large reads"])
		r := p.server.reactors[0]
		if r.queue.first != nil {
			t.Error("commands are in the lane's queue")
		}
		last := dead[len(dead)-1]
		for _, c := range dead[:len(dead)-1] {
			c.conn.Close()
		}
		for i := range uint32(32) {
			last.collect(last.itt-31+i, scsi.MaxData)
		}
		last.conn.Close()
		if synctest.Wait(); r.shares.used != 0 || len(r.shares.hosts) != 0 {
			t.Errorf("%d hosts have %d bytes", len(r.shares.hosts), r.shares.used)
		}
	})
}

func TestShareGrowsWhenOtherHostsLeave(t *testing.T) {
	withSharedPool(t, func(_ *testing.T, p *sharedPool) {
		own, others := p.login(1, 2), p.login(2, 10)
		die(own[:1], lastCommands["large reads"])
		die(others, lastCommands["large reads"])
		die(p.login(3, 2), lastCommands["large reads"])
		lastCommands["large reads"](own[1])
		own[1].expectSilence()
		for _, c := range others {
			c.conn.Close()
		}
		own[1].collect(own[1].itt, scsi.MaxData)
	})
}

// readsAtOnce returns how many of 32 reads reach the disk together, and completes them all.
func (p *sharedPool) readsAtOnce(c *rawInitiator, kind string) int {
	p.disk.block()
	for range 32 {
		lastCommands[kind](c)
	}
	synctest.Wait()
	n := p.disk.blockedCalls()
	p.disk.unblock()
	for done := 0; done < 32; {
		if a := c.expect(pdu.OpDataIn); (pdu.DataIn{Header: &a.Header}).HasStatus() {
			done++
		}
	}
	return n
}

func TestIdleSessionsTakeNoShare(t *testing.T) {
	withSharedPool(t, func(t *testing.T, p *sharedPool) {
		p.server.spare.Store(0)
		all := p.login(1, 202)
		die(all[:1], lastCommands["large reads"])
		time.Sleep(3 * testTick)
		if n := p.readsAtOnce(all[1], "small reads"); n != 16 {
			t.Errorf("%d reads of 64 KiB run at once, want 16", n)
		}
	})
}

func TestBufferCostsItsCapacity(t *testing.T) {
	withSharedPool(t, func(t *testing.T, p *sharedPool) {
		die(p.login(1, 1), lastCommands["small writes"])
		if got, want := p.server.reactors[0].shares.used, 32*8192; got != want {
			t.Errorf("32 buffers of 4,608 bytes cost %d bytes, want %d", got, want)
		}
	})
}

// The sessions are on different lanes if there are several, so the first lane has to return the spare.
func TestLoneSessionGetsItsBuffers(t *testing.T) {
	for _, x := range []struct{ mib, lanes, want int }{{16, 1, 9}, {32, 1, 16}, {64, 16, 16}, {256, 16, 16}} {
		synctest.Test(t, func(t *testing.T) {
			p := newSharedPool(t, x.mib, x.lanes)
			for _, c := range p.login(1, 2) {
				if n := p.readsAtOnce(c, "large reads"); n != x.want {
					t.Errorf("%+v: %d reads run at once", x, n)
				}
				time.Sleep(2 * testTick)
			}
		})
	}
}

// The host dies on one lane after the other, each of which was idle until then.
func TestDeadHostLeavesBuffersOnEveryLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSharedPool(t, 64, 4)
		healthy, dead := p.login(1, 4), p.login(2, 48)
		for lane := range 4 {
			for i := lane; i < len(dead); i += 4 {
				die(dead[i:i+1], lastCommands["small reads"])
			}
			time.Sleep(2 * testTick)
		}
		for _, c := range healthy {
			if n := p.readsAtOnce(c, "small reads"); n < 16 {
				t.Errorf("%d reads of 64 KiB run at once, want at least 16", n)
			}
		}
	})
}

// The shares must not turn away writes that the whole pool and baseOverflow would hold.
func TestOneHostsWritesFitBuffersAndHeap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newSharedPool(t, 256, 1)
		data := make([]byte, 256<<10)
		all := p.login(1, 16, "FirstBurstLength", "262144")
		die(all, func(c *rawInitiator) {
			c.send(c.command(write10(0, largeBlocks), pdu.FlagWrite, scsi.MaxData), data)
		})
		if n := len(p.server.reactors[0].conns); n != 16 {
			t.Fatalf("%d connections are left", n)
		}
		for _, c := range p.server.reactors[0].conns {
			if c.tasks.count != 32 {
				t.Errorf("a session has %d writes, want 32", c.tasks.count)
			}
		}
	})
}

func TestHeapLimitsFollowThePool(t *testing.T) {
	for _, x := range []struct{ mib, lanes int }{{32, 1}, {128, 1}, {128, 2}, {256, 1}, {256, 4}, {1024, 16}} {
		synctest.Test(t, func(t *testing.T) {
			s := newSharedPool(t, x.mib, x.lanes).server
			got := x.lanes*(s.laneBudget/3+s.overflowLimit/4*3) + int(s.spare.Load())
			if want := (x.mib + x.lanes*64) << 20; got < want {
				t.Errorf("%+v: one host can hold %d bytes, want %d", x, got, want)
			}
			if x.mib/x.lanes <= 128 && s.heapLimit>>20 > 192 {
				t.Errorf("%+v: a lane can have %d MiB on the heap", x, s.heapLimit>>20)
			}
		})
	}
}

func TestOverflowAndParkedDataShareTheHeap(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.f.server.heapLimit = 4 * 4096
		s.startWrite(0, pattern(4096, 1))
		synctest.Wait()
		r := s.f.server.reactors[0]
		c, w := r.conns[0], new(task)
		if c.allocateOverflow(w, 3*4096) || !c.allocateOverflow(w, 2*4096) {
			t.Fatal("a host's overflow is not three quarters of the room that parked data leaves")
		}
		s.startWrite(8, pattern(4096, 2))
		s.startWrite(16, pattern(4096, 3))
		if synctest.Wait(); r.holds.parkedBytes != 2*4096 {
			t.Errorf("%d bytes are parked, want %d", r.holds.parkedBytes, 2*4096)
		}
		c.freeOverflow(w)
	})
}

func TestZeroCopyReadsNeedNoShare(t *testing.T) {
	l := newZeroCopySession(t, 4*128<<10)
	l.conn.reactor.shares.budget = 0
	l.conn.countPooled(scsi.MaxData, false) // the host is beyond its share
	first := l.next()
	l.read(5, first)
	if n := l.conn.tasks.count; n != 1 {
		t.Fatalf("%d reads wait, want only the one that has no pages", n)
	}
	ack := scsiHeader(cdb(0), 0, 0)
	ack.SetCmdSN(l.sn)
	ack.SetExpStatSN(first + 2)
	l.feed((&rawInitiator{}).encode(ack, nil))
	if n := l.conn.tasks.count; n > 0 {
		t.Errorf("%d reads wait although pages were acknowledged", n)
	}
	l.expectBuffers(t, "one buffer was reused", 4, 0)
}

func TestOnlyLastingShortageIsCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeClockServer(t)
		c := f.readyInitiator()
		starve := func(wait time.Duration) uint64 {
			f.buffers.setLimit(1)
			c.send(c.command(read10(0, 1), pdu.FlagRead, 512), nil)
			time.Sleep(wait)
			f.buffers.setLimit(0)
			c.collect(c.itt, 512)
			time.Sleep(3 * testTick)
			return f.server.Totals().Shortages
		}
		if n := starve(shortageTime - 2*testTick + testTick/2); n != 0 {
			t.Errorf("%d shortages after a short wait", n)
		}
		if n := starve(shortageTime + 2*testTick + testTick/2); n != 3 {
			t.Errorf("%d shortages, want 3", n)
		}
	})
}
