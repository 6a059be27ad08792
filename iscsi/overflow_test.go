package iscsi

import (
	"testing"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// onLanes runs fn on each lane in turn, to change the server while it has no connection.
func (f *testServer) onLanes(fn func()) {
	for lane := range f.lanes {
		done := make(chan struct{})
		if err := f.post(lane, func() { fn(); close(done) }); err != nil {
			f.t.Fatal(err)
		}
		<-done
	}
}

func (c *rawInitiator) expectStatus(want scsi.Status) {
	c.t.Helper()
	if a := c.expect(pdu.OpSCSIResponse); a.scsiStatus() != want {
		c.t.Errorf("status %v, want %v", a.scsiStatus(), want)
	}
}

// Pausing a connection whose other commands wait for data would deadlock.
func TestOverflowWhileGathering(t *testing.T) {
	for _, limit := range []int{baseOverflow, 511} {
		f := newTestServer(t)
		f.onLanes(func() { f.server.overflowLimit = limit })
		c := f.readyInitiator()
		w := c.command(write10(0, 2), pdu.FlagWrite, 1024)
		f.buffers.setLimit(1024)
		c.send(w, nil)
		ttt := c.r2t(w.ITT(), 0, 0, 1024)
		c.send(c.command(write10(8, 1), pdu.FlagWrite, 512), pattern(512, 2))
		if limit < 512 {
			c.expectStatus(scsi.TaskSetFull)
		}
		if _, err := c.conn.Write(dataOutPDU(w.ITT(), ttt, 0, 0, pattern(1024, 1))); err != nil {
			t.Fatal(err)
		}
		c.expectStatus(scsi.Good)
		if limit >= 512 {
			c.expectStatus(scsi.Good)
			f.expectContent(8, pattern(512, 2))
		}
	}
}

// A long write that stores a piece waits for no data now, but keeps its buffer for the next piece.
func TestOverflowBetweenPieces(t *testing.T) {
	f := newTestServer(t)
	f.onLanes(func() { f.server.pieceSize = 512 })
	c := f.readyInitiator("FirstBurstLength", "512")
	f.buffers.setLimit(512)
	f.disk.block()
	long := c.command(write10(0, 2), pdu.FlagWrite, 1024)
	c.send(long, pattern(512, 1))
	c.send(c.command(write10(8, 1), pdu.FlagWrite, 512), pattern(512, 2))
	c.expectSilence()
	f.disk.unblock()
	ttt := c.r2t(long.ITT(), 0, 512, 512)
	if _, err := c.conn.Write(dataOutPDU(long.ITT(), ttt, 0, 512, pattern(512, 3))); err != nil {
		t.Fatal(err)
	}
	c.expectStatus(scsi.Good)
	c.expectStatus(scsi.Good)
	f.expectContent(1, pattern(512, 3))
	f.expectContent(8, pattern(512, 2))
}
