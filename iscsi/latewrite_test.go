package iscsi

import (
	"testing"
	"testing/synctest"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// silentSession is a session whose initiator was silent for an hour.
type silentSession struct {
	*pumpSocket
	t  *testing.T
	sn uint32
}

func newSilentSession(t *testing.T) *silentSession {
	s, sn := newPump(t)
	d := &silentSession{s, t, sn}
	d.silence()
	return d
}

func (d *silentSession) silence() {
	c := d.conn
	c.lastSeen.at = c.lastSeen.at.Add(-time.Hour)
	if !c.lastSeen.statAt.IsZero() {
		c.lastSeen.statAt = c.lastSeen.statAt.Add(-time.Hour)
	}
}

func (d *silentSession) write() {
	d.command(scsiHeader(write10(0, 8), pdu.FlagWrite, 4096), make([]byte, 4096))
}
func (d *silentSession) read() { d.command(scsiHeader(read10(0, 8), pdu.FlagRead, 4096), nil) }

func (d *silentSession) command(h *pdu.Header, data []byte) {
	h.SetITT(d.sn)
	h.SetCmdSN(d.sn)
	h.SetExpStatSN(d.conn.tx.statSN)
	d.sn++
	d.feed((&rawInitiator{}).encode(h, data))
}

func (d *silentSession) pong() {
	var h pdu.Header
	h.Reset(pdu.OpNopOut, pdu.FlagFinal)
	h.SetImmediate()
	h.SetITT(pdu.NoTag)
	h.SetTTT(d.conn.nopTag)
	h.SetCmdSN(d.sn)
	h.SetExpStatSN(d.conn.tx.statSN)
	d.feed(h[:])
}

// expectCounts checks how many commands were executed since the login, and how many pings were
// sent.
func (d *silentSession) expectCounts(when string, executed uint64, pings uint32) {
	d.t.Helper()
	if got := d.conn.counters.commands.Load() - 3; got != executed {
		d.t.Errorf("%s: %d commands were executed, want %d", when, got, executed)
	}
	if got := d.conn.nopTag; got != pings {
		d.t.Errorf("%s: %d pings, want %d", when, got, pings)
	}
}

// After a silence, a write and the commands behind it wait for the reply to a ping.
func TestChangeAfterSilence(t *testing.T) {
	d := newSilentSession(t)
	d.read()
	d.expectCounts("a read", 1, 0)
	d.silence()
	d.write()
	d.expectCounts("a write", 1, 1)
	d.read()
	d.write()
	d.expectCounts("a read and a write behind it", 1, 1)
	d.pong()
	d.expectCounts("the answer", 4, 1)
	d.write()
	d.expectCounts("a write after it", 5, 1)
}

// An initiator that acknowledges responses is not pinged.
func TestChangeAmongAnswers(t *testing.T) {
	d := newSilentSession(t)
	d.read()
	d.conn.reactor.now = time.Now()
	d.silence() // the answer to the read is old, too
	d.read()
	d.read()
	d.write()
	d.expectCounts("a write among reads", 4, 0)
}

// If the connection ends before the ping is answered, the write is dropped.
func TestLateChange(t *testing.T) {
	d := newSilentSession(t)
	d.write()
	d.read()
	d.expectCounts("a write", 0, 1)
	d.received(0, nil)
	d.lane.batch()
	d.lane.pump()
	d.expectCounts("the end", 0, 1)
	if !d.conn.finished || d.conn.bufferBytes != 0 || len(d.buffers.free) != d.buffers.gets {
		t.Errorf("finished: %v, %d bytes held, %d of %d buffers back", d.conn.finished, d.conn.bufferBytes, len(d.buffers.free), d.buffers.gets)
	}
}

// An initiator that answers no pings, such as iPXE, gets BUSY and succeeds on its retry.
func TestNoPong(t *testing.T) {
	d := newSilentSession(t)
	d.conn.reactor.now = time.Now()
	d.write()
	now := d.conn.lastSeen.waitingSince
	d.conn.reactor.tick(now.Add(pingReplyLimit))
	d.lane.pump()
	if d.expectCounts("in time", 0, 1); d.conn.tasks.count != 1 {
		t.Error("the write is not under way any more")
	}
	d.conn.reactor.tick(now.Add(pingReplyLimit + time.Millisecond))
	d.lane.pump()
	if d.expectCounts("too late", 0, 1); d.conn.tasks.count != 0 || d.conn.closing {
		t.Errorf("%d commands are under way, closing: %v", d.conn.tasks.count, d.conn.closing)
	}
	d.write()
	d.expectCounts("once more", 1, 1)
}

// Solicited Data-Out proves that the initiator is alive.
func TestSolicitedData(t *testing.T) {
	s, sn := newPump(t, "ImmediateData", "No", "InitialR2T", "Yes")
	d := &silentSession{s, t, sn}
	d.silence()
	d.conn.reactor.now = time.Now()
	tag := d.sn
	d.command(scsiHeader(write10(0, 8), pdu.FlagWrite, 4096), nil)
	d.expectCounts("a write without its data", 0, 0)
	var h pdu.Header
	h.Reset(pdu.OpDataOut, pdu.FlagFinal)
	h.SetITT(tag)
	h.SetTTT(d.conn.burstTag)
	d.feed((&rawInitiator{}).encode(&h, make([]byte, 4096)))
	d.expectCounts("its data", 1, 0)
}

// Each batch reads the clock again, since it may run long after the previous one.
func TestBatchTime(t *testing.T) {
	d := newSilentSession(t)
	d.write()
	d.pong()
	if !d.conn.reactor.batchStart.IsZero() {
		t.Error("the next batch would take its time from this one")
	}
}

// A lane does not mistake its own stall for the initiator's silence.
func TestPongAfterLaneStall(t *testing.T) {
	d := newSilentSession(t)
	d.conn.reactor.now = time.Now().Add(-5 * time.Second)
	d.write()
	now := time.Now()
	d.conn.reactor.tick(now)
	d.conn.reactor.tick(now.Add(pingReplyLimit / 4))
	d.lane.pump()
	d.pong()
	d.expectCounts("the answer", 1, 1)
}

// A write that waits for an older task is as late as one that waits in the socket.
func TestDormantWriteAfterSilence(t *testing.T) { synctest.Test(t, testDormantWriteAfterSilence) }

func testDormantWriteAfterSilence(t *testing.T) {
	const confirmTime = 200 * time.Millisecond
	f := newFakeClockServer(t, func(o *Options) { o.ConfirmTime = confirmTime })
	c := f.readyInitiator()
	f.blockedReads(c, 1)
	h := c.command(write10(0, 1), pdu.FlagWrite, 512)
	h[1] = h[1]&^7 | byte(scsi.Ordered)
	c.send(h, pattern(512, 1))
	time.Sleep(2 * confirmTime)
	f.disk.unblock()
	a := c.recv()
	for a.Opcode() != pdu.OpSCSIResponse { // a ping stays unanswered
		a = c.recv()
	}
	if a.scsiStatus() != scsi.Busy {
		t.Errorf("status %v, want BUSY", a.scsiStatus())
	}
	f.expectContent(0, make([]byte, 512))
}

// hangupSocket is a pumpSocket that counts how often it is asked for the peer's close.
type hangupSocket struct {
	*pumpSocket
	gone  bool
	asked int
}

func (s *hangupSocket) HungUp() bool {
	s.asked++
	return s.gone
}

// Each batch of writes costs one look at the socket, and none is executed behind the peer's close.
func TestHangupIsCheckedOncePerBatch(t *testing.T) { synctest.Test(t, testHangupIsCheckedOncePerBatch) }

func testHangupIsCheckedOncePerBatch(t *testing.T) {
	const writes = 4
	s, sn := newPump(t)
	d, sock := &silentSession{s, t, sn}, &hangupSocket{pumpSocket: s}
	d.conn.sock = sock
	batch := func() {
		d.conn.lastSeen.at = time.Now().Add(-hangupAge)
		var stream []byte
		for range writes {
			h := scsiHeader(write10(0, 8), pdu.FlagWrite, 4096)
			h.SetITT(d.sn)
			h.SetCmdSN(d.sn)
			d.sn++
			stream = append(stream, (&rawInitiator{}).encode(h, make([]byte, 4096))...)
		}
		d.feed(stream)
	}
	batch()
	batch()
	if d.expectCounts("two batches", 2*writes, 0); sock.asked != 2 {
		t.Errorf("%d looks at the socket in two batches", sock.asked)
	}
	sock.gone = true
	batch()
	d.expectCounts("after the close", 2*writes, 1)
}

func TestStallWithinBatch(t *testing.T) { synctest.Test(t, testStallWithinBatch) }

func testStallWithinBatch(t *testing.T) {
	s, _ := newPump(t)
	c, sock := s.conn, &hangupSocket{pumpSocket: s}
	c.sock, c.lastSeen.at = sock, time.Now().Add(-hangupAge)
	if !c.seenRecently() {
		t.Fatal("an open connection is not trusted")
	}
	time.Sleep(hangupAge)
	if sock.gone = true; c.seenRecently() {
		t.Error("the look at the socket has outlasted a stall")
	}
	time.Sleep(c.opts().ConfirmTime)
	if sock.gone = false; c.seenRecently() {
		t.Error("the proof has outlasted a stall")
	}
}
