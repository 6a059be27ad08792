package iscsi

import (
	"bytes"
	"testing"
	"testing/synctest"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

func withAttribute(h *pdu.Header, attr scsi.TaskAttribute) *pdu.Header {
	h[1] = h[1]&^7 | byte(attr)
	return h
}

// withUnlimitedSession runs a test in a session with two LUNs that have no Throttle.
func withUnlimitedSession(t *testing.T, test func(*testing.T, limitedSession)) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.f.target.Unit(0).SetThrottle(nil)
		s.useLUN(lun1)
		test(t, s)
	})
}

// startWithoutData sends a write of the first block, and returns the function that sends its data.
func (s limitedSession) startWithoutData(attr scsi.TaskAttribute) (h *pdu.Header, finish func([]byte)) {
	h = withAttribute(s.command(write10(0, 1), pdu.FlagWrite, 512), attr)
	s.send(h, nil)
	ttt := s.r2t(h.ITT(), 0, 0, 512)
	return h, func(data []byte) { s.dataOut(h.ITT(), ttt, 0, 0, data, true) }
}

func TestOrderHoldsWhileWriteWaitsForData(t *testing.T) {
	for _, attrs := range [][2]scsi.TaskAttribute{{scsi.Simple, scsi.Ordered}, {scsi.Ordered, scsi.Simple}} {
		withUnlimitedSession(t, func(t *testing.T, s limitedSession) {
			write, finish := s.startWithoutData(attrs[0])
			read := withAttribute(s.command(read10(0, 1), pdu.FlagRead, 512), attrs[1])
			s.send(read, nil)
			s.expectDone(s.start(cdb(0x00), scsi.HeadOfQueue))
			otherLUN := withAttribute(s.command(cdb(0x00), 0, 0), scsi.Ordered)
			otherLUN.SetLUN(lun1)
			s.send(otherLUN, nil)
			s.expectDone(otherLUN)
			s.expectSilence()
			finish(pattern(512, 1))
			s.expectDone(write)
			if !bytes.Equal(s.collect(read.ITT(), 512), pattern(512, 1)) {
				t.Errorf("attributes %v: the read has passed the write", attrs)
			}
		})
	}
}

// The ORDERED write arrives with its data and gets the buffer that the older write needs.
func TestOrderHoldsWhileWriteWaitsForBuffer(t *testing.T) {
	withUnlimitedSession(t, func(_ *testing.T, s limitedSession) {
		s.f.buffers.setLimit(512)
		older := s.command(write10(0, 2), pdu.FlagWrite, 1024)
		s.send(older, nil)
		ordered := withAttribute(s.command(write10(0, 1), pdu.FlagWrite, 512), scsi.Ordered)
		s.send(ordered, pattern(512, 2))
		s.expectSilence()
		s.f.buffers.setLimit(1024)
		s.dataOut(older.ITT(), s.r2t(older.ITT(), 0, 0, 1024), 0, 0, pattern(1024, 1), true)
		s.expectDone(older, ordered)
		s.f.expectContent(0, pattern(512, 2))
	})
}

func TestAbortReleasesOrderedCommand(t *testing.T) {
	withUnlimitedSession(t, func(_ *testing.T, s limitedSession) {
		write, _ := s.startWithoutData(scsi.Simple)
		flush := s.start(cdb(0x35), scsi.Ordered)
		s.manage(pdu.AbortTask, 0, write)
		s.expectDone(flush)
	})
}

func TestOrderedWriteWithoutRoomIsRefused(t *testing.T) {
	withUnlimitedSession(t, func(_ *testing.T, s limitedSession) {
		synctest.Wait()
		s.f.onLanes(func() { s.f.server.overflowLimit = 0 })
		write, finish := s.startWithoutData(scsi.Simple)
		s.send(withAttribute(s.command(write10(0, 1), pdu.FlagWrite, 512), scsi.Ordered), pattern(512, 2))
		s.expectStatus(scsi.TaskSetFull)
		finish(pattern(512, 1))
		s.expectDone(write)
		s.f.expectContent(0, pattern(512, 1))
	})
}
