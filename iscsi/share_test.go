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

// sharedPool is a server with one lane and the smallest default pool. It waits an hour for dead sessions.
type sharedPool struct {
	*testServer
	sessions int
}

func withSharedPool(t *testing.T, test func(*testing.T, *sharedPool)) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeClockServer(t, func(o *Options) {
			pool := sizedBuffers{o.Buffers.(*testBuffers)}
			pool.setLimit(32 << 20)
			o.Buffers, o.Lanes = pool, o.Lanes[:1]
		})
		f.onLanes(func() { f.server.overflowLimit = 8 << 20 })
		test(t, &sharedPool{testServer: f})
	})
}

// login opens n sessions, each with an initiator name of its own. The hosts share an IPv6 network.
func (p *sharedPool) login(host, n int) (all []*rawInitiator) {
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
		c.login()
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
				if n := p.server.Totals().Shortages; n > 0 {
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

func TestEmptyPoolIsCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeClockServer(t)
		c := f.readyInitiator()
		f.buffers.setLimit(1)
		c.send(c.command(read10(0, 1), pdu.FlagRead, 512), nil)
		time.Sleep(3*testTick + testTick/2)
		f.buffers.setLimit(0)
		c.collect(c.itt, 512)
		time.Sleep(3 * testTick)
		if n := f.server.Totals().Shortages; n != 3 {
			t.Errorf("%d shortages, want 3", n)
		}
	})
}
