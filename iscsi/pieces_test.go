package iscsi

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

func longRead(c *rawInitiator) {
	c.send(c.command(read10(0, testBlocks), pdu.FlagRead, testBlocks*512), nil)
}

func TestLongReadTakesTheBuffersThatAreFree(t *testing.T) {
	for free := 1; free <= scsi.MaxPieceBuffers; free++ {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeClockServer(t)
			c := f.readyInitiator("MaxRecvDataSegmentLength", "262144", "DataDigest", "CRC32C")
			want := simContent(1, 0, testBlocks*512)
			copy(f.disk.data, want)
			f.buffers.setLimit(free * scsi.MaxData)
			f.disk.block()
			longRead(c)
			if synctest.Wait(); f.disk.blockedCalls() != free {
				t.Errorf("%d pieces are at the disk, want %d", f.disk.blockedCalls(), free)
			}
			f.disk.unblock()
			if !bytes.Equal(c.collect(c.itt, len(want)), want) {
				t.Errorf("%d buffers: the read returns other data", free)
			}
		})
	}
}

func TestLongReadsLeaveHalfOfTheConnectionsBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeClockServer(t)
		c := f.readyInitiator()
		f.disk.block()
		for range 9 {
			longRead(c)
		}
		c.send(c.command(read10(0, 1), pdu.FlagRead, 512), nil)
		if synctest.Wait(); f.server.reactors[0].conns[0].running != 10 {
			t.Errorf("%d of 10 reads run", f.server.reactors[0].conns[0].running)
		}
	})
}

func TestFurtherBuffersEndAtTheShare(t *testing.T) {
	withSharedPool(t, func(t *testing.T, p *sharedPool) {
		p.onLanes(func() { p.server.reactors[0].shares.budget = 5 << 20 })
		c := p.login(1, 1)[0]
		p.disk.block()
		longRead(c)
		if synctest.Wait(); p.disk.blockedCalls() != 2 {
			t.Errorf("%d pieces are at the disk, want 2", p.disk.blockedCalls())
		}
	})
}

func TestDeadHostsLongReadsLeaveBuffers(t *testing.T) {
	withSharedPool(t, func(t *testing.T, p *sharedPool) {
		healthy := p.login(1, 1)[0]
		die(p.login(2, 50), longRead)
		if n := p.readsAtOnce(healthy, "small reads"); n < 16 {
			t.Errorf("%d reads of 64 KiB run at once, want at least 16", n)
		}
		if n := p.buffers.refusals(); n > 0 {
			t.Errorf("the pool was empty %d times", n)
		}
	})
}

// startTwoPieces begins a write of four pieces of a block. Two reach the blocked disk, and the third is requested.
func startTwoPieces(t *testing.T) (f *testServer, c *rawInitiator, h *pdu.Header, ttt uint32) {
	f = newFakeClockServer(t, func(o *Options) { o.ConfirmTime = time.Second })
	f.onLanes(func() { f.server.pieceSize = 512 })
	c = f.readyInitiator("FirstBurstLength", "512")
	f.disk.block()
	h = c.command(write10(0, 4), pdu.FlagWrite, 4*512)
	c.send(h, pattern(512, 1))
	c.dataOut(h.ITT(), c.r2t(h.ITT(), 0, 512, 512), 0, 512, pattern(512, 2), true)
	ttt = c.r2t(h.ITT(), 1, 1024, 512)
	if n := f.disk.blockedCalls(); n != 2 {
		t.Fatalf("%d pieces are at the disk", n)
	}
	return f, c, h, ttt
}

func TestDamagedPieceEndsWriteAfterEarlierPieces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, h, ttt := startTwoPieces(t)
		c.dataOut(h.ITT(), ttt, 1, 1024, pattern(512, 3), true)
		c.expectSilence()
		f.disk.unblock()
		c.expectSense(0x0b, 0x47, 0x05)
		f.expectContent(2, make([]byte, 1024))
	})
}

func TestLatePieceIsNotWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, h, ttt := startTwoPieces(t)
		time.Sleep(2 * time.Second)
		c.dataOut(h.ITT(), ttt, 0, 1024, pattern(512, 3), true)
		c.expect(pdu.OpNopIn) // and no reply
		time.Sleep(2 * pingReplyLimit)
		c.expectSilence()
		f.disk.unblock()
		c.expectStatus(scsi.Busy)
		f.expectContent(2, make([]byte, 1024))
	})
}

func TestSessionEndsAfterItsPieces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, _, _ := startTwoPieces(t)
		c.conn.Close()
		if synctest.Wait(); f.server.Connections() != 1 || f.buffers.inUse() != scsi.MaxPieceBuffers {
			t.Errorf("%d connections have %d buffers", f.server.Connections(), f.buffers.inUse())
		}
		f.disk.unblock()
		if synctest.Wait(); f.server.Connections() != 0 {
			t.Error("the session has not ended")
		}
	})
}
