package iscsi

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/eventually"
	"lunar/iscsi/pdu"
)

// dataOutPDU encodes a Data-Out as an initiator sends it.
func dataOutPDU(itt, ttt, sn uint32, offset int, data []byte) []byte {
	var h pdu.Header
	h.Reset(pdu.OpDataOut, pdu.FlagFinal)
	h.SetITT(itt)
	h.SetTTT(ttt)
	pdu.DataOut{Header: &h}.SetDataSN(sn)
	pdu.DataOut{Header: &h}.SetOffset(uint32(offset))
	return (&rawInitiator{}).encode(&h, data)
}

// FuzzStream feeds the full feature phase any bytes: nothing panics, and when the connection has
// ended no command is left in it.
func FuzzStream(f *testing.F) {
	seed := func(digest bool, pdus ...[]byte) { f.Add(digest, bytes.Join(pdus, nil)) }
	c := &rawInitiator{cmdSN: 3}
	read := c.encode(c.command(read10(0, 8), pdu.FlagRead, 4096), nil)
	write := c.command(write10(0, 2), pdu.FlagWrite, 1024)
	seed(false, read, read)
	seed(false, c.encode(write, pattern(512, 1)), dataOutPDU(write.ITT(), 1, 0, 512, pattern(512, 1)))
	unsolicited := c.command(write10(0, 2), pdu.FlagWrite, 1024)
	unsolicited.SetFlags(unsolicited.Flags() &^ pdu.FlagFinal)
	seed(false, c.encode(unsolicited, nil), dataOutPDU(unsolicited.ITT(), pdu.NoTag, 0, 0, pattern(1024, 1)))
	seed(false, c.encode(c.request(pdu.OpNopOut, pdu.FlagFinal), []byte("ping")))
	seed(false, c.encode(c.request(pdu.OpTextRequest, pdu.FlagFinal), text("SendTargets", "")))
	seed(false, c.encode(c.request(pdu.OpTaskRequest, pdu.FlagFinal|byte(pdu.LUNReset)), nil), read)
	seed(false, c.encode(c.request(pdu.OpTaskRequest, pdu.FlagFinal|byte(pdu.TargetColdReset)), nil))
	seed(false, c.encode(c.request(pdu.OpLogoutRequest, pdu.FlagFinal), nil))
	seed(false, c.encode(c.request(pdu.OpSNACK, pdu.FlagFinal), nil))
	c.dataDigest = true
	seed(true, c.encode(c.command(write10(0, 2), pdu.FlagWrite, 1024), pattern(1024, 1)))
	f.Fuzz(func(t *testing.T, digest bool, stream []byte) {
		keys := []string{"InitialR2T", "No", "MaxOutstandingR2T", "2", "MaxBurstLength", "512", "FirstBurstLength", "512"}
		if digest {
			keys = append(keys, "DataDigest", "CRC32C")
		}
		s, _ := newPump(t, keys...)
		s.feedOpen(stream)
		c := s.conn
		c.close(errShutdown)
		s.lane.pump()
		if c.reactor.overflowBytes != 0 {
			t.Fatalf("%d bytes of overflow are left", c.reactor.overflowBytes)
		}
		if !c.finished || c.tasks.count != 0 || c.running != 0 || c.awaitingData != 0 || c.bufferBytes != 0 || c.managing != 0 {
			t.Fatalf("finished %v, tasks %d, running %d, expecting %d, bytes %d, managing %d",
				c.finished, c.tasks.count, c.running, c.awaitingData, c.bufferBytes, c.managing)
		}
		if n := c.counters.inFlight.Load(); n != 0 || c.win.used < 0 {
			t.Fatalf("%d in flight, window used %d", n, c.win.used)
		}
	})
}

// FuzzLoginStream feeds the login phase any bytes.
func FuzzLoginStream(f *testing.F) {
	var h pdu.Header
	h.Reset(pdu.OpLoginRequest, pdu.LoginFlags(true, false, pdu.StageOperational, pdu.StageFull))
	f.Add((&rawInitiator{}).encode(&h, text(hello...)))
	h.SetFlags(pdu.LoginFlags(false, true, pdu.StageSecurity, 0))
	f.Add((&rawInitiator{}).encode(&h, text(hello...)))
	f.Add(make([]byte, 48))
	f.Fuzz(func(t *testing.T, stream []byte) {
		s := newBarePump(t)
		s.feedOpen(stream)
		s.conn.close(errShutdown)
		s.lane.pump()
		if !s.conn.finished {
			t.Fatal("the connection did not end")
		}
	})
}

// hostileLimit is each time limit of a server under attack.
const hostileLimit = 6 * time.Second

// TestHostile checks that sessions keep working while other connections send garbage, stall or
// reconnect, and that the resources of those are freed. The end-to-end tests measure the sessions'
// share, beside 1,000 connections.
func TestHostile(t *testing.T) { synctest.Test(t, testHostile) }

func testHostile(t *testing.T) {
	const good, bad, rounds, pause = 20, 20, 25, 60 * time.Millisecond
	f := newFakeClockServer(t, func(o *Options) {
		o.LoginTime, o.StallTime, o.ConfirmTime = hostileLimit, hostileLimit, 0
	})
	f.newTarget(hostileTarget, &memoryDisk{data: make([]byte, 8<<20), post: f.post})
	var clients []*rawInitiator
	for i := range good {
		c := f.dial()
		c.isid[5] = byte(i)
		c.name += "-user"
		c.login()
		c.clearAttention()
		clients = append(clients, c)
	}
	stop := make(chan struct{})
	var attackers, users sync.WaitGroup
	for i := range bad {
		attackers.Go(func() {
			r := rand.New(rand.NewPCG(7, uint64(i)))
			for {
				select {
				case <-stop:
					return
				case <-time.After(pause):
					f.visit(2*time.Second, func(c net.Conn) { attacks[i%len(attacks)].do(c, r) })
				}
			}
		})
	}
	var done atomic.Int64
	for i, c := range clients {
		users.Go(func() {
			want := pattern(4096, byte(i))
			for range rounds {
				time.Sleep(2 * pause) // a round takes no time, and the attackers need some
				c.send(c.command(write10(i*8, 8), pdu.FlagWrite, 4096), want)
				c.expectGood()
				if got := c.read(i*8, 8); !bytes.Equal(got, want) {
					t.Errorf("user %d read something else", i)
					return
				}
				done.Add(1)
			}
		})
	}
	users.Wait()
	close(stop)
	attackers.Wait()
	if int(done.Load()) != good*rounds {
		t.Errorf("%d rounds of %d", done.Load(), good*rounds)
	}
	eventually.True(t, "the hostile connections are gone", func() bool { return f.server.Connections() == good })
}

// TestHostileConnectionsEndAtTheirLimits checks that a client which never hangs up holds its
// connection and its buffers no longer than the limits allow.
func TestHostileConnectionsEndAtTheirLimits(t *testing.T) {
	for _, a := range attacks {
		t.Run(a.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeClockServer(t, func(o *Options) {
					o.LoginTime, o.StallTime, o.IdleTime = hostileLimit, hostileLimit, hostileLimit
				})
				f.newTarget(hostileTarget, &memoryDisk{data: make([]byte, 8<<20), post: f.post})
				go a.do(f.dial().conn, rand.New(rand.NewPCG(7, 0)))
				time.Sleep(hostileLimit - time.Second)
				if a.stalls && f.server.Connections() != 1 {
					t.Error("it was dropped before its limit")
				}
				time.Sleep(2 * time.Second)
				if !a.stalls {
					time.Sleep(hostileLimit) // it may be idle, and then has a ping to answer
				}
				if n, held := f.server.Connections(), f.buffers.inUse(); n != 0 || held != 0 {
					t.Errorf("%d connections and %d buffers are left", n, held)
				}
			})
		})
	}
}

// hostileTarget is a separate target for hostile clients, whose garbage sometimes forms a reset.
const hostileTarget = "iqn.2025-01.test.lunar:hostile"

// attacks lists the behaviours of hostile clients, each on one connection.
var attacks = []struct {
	name   string
	stalls bool // it breaks no rule, but lets the target wait
	do     func(c net.Conn, r *rand.Rand)
}{
	{"garbage", false, func(c net.Conn, r *rand.Rand) { _, _ = c.Write(garbage(r, 300)) }},
	{"half a header", true, func(c net.Conn, r *rand.Rand) { _, _ = c.Write(garbage(r, 20)); drain(c) }},
	{"nothing", true, func(net.Conn, *rand.Rand) {}},
	{"garbage after a login", false, func(c net.Conn, r *rand.Rand) {
		sendRawLogin(c, r)
		_, _ = c.Write(garbage(r, 2000))
		drain(c)
	}},
	{"reads much and takes nothing", true, func(c net.Conn, r *rand.Rand) {
		sendRawLogin(c, r)
		for sn := range uint32(64) {
			h := scsiHeader(read10(0, 256), pdu.FlagRead, 128<<10)
			h.SetITT(sn)
			h.SetCmdSN(sn)
			_, _ = c.Write(h[:])
		}
		time.Sleep(50 * time.Millisecond)
	}},
	{"announces writes and never sends them", true, func(c net.Conn, r *rand.Rand) {
		sendRawLogin(c, r)
		for sn := range uint32(16) {
			h := scsiHeader(write10(4000, 64), pdu.FlagWrite, 32<<10)
			h.SetITT(sn)
			h.SetCmdSN(sn)
			_, _ = c.Write(h[:])
		}
		drain(c)
	}},
}

// visit runs do on a connection of its own, whose calls fail after limit.
func (f *testServer) visit(limit time.Duration, do func(net.Conn)) {
	c, err := f.connect()
	if err != nil {
		f.t.Error(err)
		return
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(limit))
	do(c)
}

// drain reads until the target closes.
func drain(c net.Conn) { _, _ = io.Copy(io.Discard, c) }

func garbage(r *rand.Rand, n int) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = byte(r.Uint32())
	}
	p[4] = 0 // no AHS and a short data segment, so that more of the stream is parsed
	p[5], p[6] = 0, 0
	return p
}

func sendRawLogin(c net.Conn, r *rand.Rand) {
	var h pdu.Header
	h.Reset(pdu.OpLoginRequest, pdu.LoginFlags(true, false, pdu.StageOperational, pdu.StageFull))
	h.SetImmediate()
	be.PutUint32(h[8:], r.Uint32())
	_, _ = c.Write((&rawInitiator{}).encode(&h, text("InitiatorName", testInitiator, "TargetName", hostileTarget)))
	var reply [48]byte
	_, _ = io.ReadFull(c, reply[:])
	n := int(reply[7]) + int(reply[6])<<8
	_, _ = io.CopyN(io.Discard, c, int64(n+pdu.Pad(n)))
}

// TestBulkLogins: many logins and logouts during I/O of another session.
func TestBulkLogins(t *testing.T) {
	n := 1000
	if testing.Short() {
		n = 100
	}
	f := newTestServer(t)
	f.newTarget(hostileTarget, f.disk)
	c := f.readyInitiator()
	stop := make(chan struct{})
	var io sync.WaitGroup
	io.Add(1)
	go func() {
		defer io.Done()
		for {
			select {
			case <-stop:
				return
			default:
				c.read(0, 8)
			}
		}
	}()
	r := rand.New(rand.NewPCG(1, 1))
	for range n {
		f.visit(eventually.Limit, func(c net.Conn) { sendRawLogin(c, r) })
	}
	close(stop)
	io.Wait()
	eventually.True(t, "one session is left", func() bool {
		return len(f.server.Sessions()) == 1 && f.server.Connections() == 1
	})
	if got := f.server.Totals().Logins; got != uint64(n)+1 {
		t.Errorf("%d logins, want %d", got, n+1)
	}
}
