package iscsi

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// windowedSession obeys MaxCmdSN, as real initiators do.
type windowedSession struct {
	limitedSession
	maxCmdSN uint32
}

func withWindowedSession(t *testing.T, depth int, test func(*testing.T, *windowedSession)) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.useLUN(lun1)
		test(t, &windowedSession{s, s.cmdSN + uint32(depth) - 1})
	}, func(o *Options) { o.QueueDepth = depth })
}

// queue sends the command up to n times, until the target leaves the window closed, and returns how often it did.
func (s *windowedSession) queue(n int, lun uint64, cdb, data []byte) (sent int) {
	s.t.Helper()
	for ; sent < n; sent++ {
		for pdu.Before(s.maxCmdSN, s.cmdSN) {
			a, err := s.tryRecv(time.Second)
			if err != nil {
				return sent
			}
			if s.maxCmdSN = a.MaxCmdSN(); a.Opcode() != pdu.OpNopIn {
				s.t.Fatalf("got %v", a.Opcode())
			}
		}
		h := s.command(cdb, pdu.FlagRead, 512)
		if data != nil {
			h.SetFlags(h.Flags()&^pdu.FlagRead | pdu.FlagWrite)
			pdu.SCSICommand{Header: h}.SetEDTL(uint32(len(data)))
		}
		h.SetLUN(lun)
		s.send(h, data)
	}
	return sent
}

// finish opens the gate for n commands, and checks that they succeed and that the window has its depth again.
func (s *windowedSession) finish(n int) {
	s.t.Helper()
	s.gate.allow(float64(n))
	for n > 0 {
		a := s.recv()
		if s.maxCmdSN = a.MaxCmdSN(); a.Opcode() == pdu.OpNopIn {
			continue
		}
		if n--; a.scsiStatus() != scsi.Good {
			s.t.Fatalf("status %v", a.scsiStatus())
		}
	}
	if open := int(s.maxCmdSN + 1 - s.cmdSN); open != s.f.server.opts.QueueDepth {
		s.t.Errorf("%d slots are open in the end", open)
	}
}

func TestLimitedLUNsLeaveTheWindowOpen(t *testing.T) {
	withWindowedSession(t, 128, func(t *testing.T, s *windowedSession) {
		const limited, each = 10, 32
		for i := range uint16(limited) {
			s.mapDisk(2+i, fmt.Sprintf("\x61lunar-test-1%03d", i))
			s.f.target.Unit(2 + i).SetThrottle(s.gate)
		}
		if a := s.recv(); !a.isLUNChange() {
			t.Fatalf("got %v", a.Opcode())
		}
		for lun := range uint64(2 + limited) {
			s.useLUN(lun * lun1)
			s.maxCmdSN++
		}
		for i := range uint64(limited) {
			if sent := s.queue(each, (2+i)*lun1, write10(0, 1), pattern(512, 1)); sent != each {
				t.Fatalf("the window is closed after %d commands to limited LUN %d", sent, i)
			}
		}
		immediate := s.command(cdb(0x00), 0, 0)
		s.cmdSN--
		immediate.SetImmediate()
		s.send(immediate, nil)
		s.maxCmdSN = s.expectGood().MaxCmdSN()
		if open := s.maxCmdSN + 1 - s.cmdSN; open != 128 {
			t.Errorf("%d slots are open", open)
		}
		s.queue(1, lun1, read10(0, 1), nil)
		s.collect(s.itt, 512)
		s.finish(limited * each)
	})
}

// The initiator learns of the free slots even if a slow command takes the last slot that it knows of.
func TestFreedSlotsAreAnnounced(t *testing.T) {
	withWindowedSession(t, 4, func(t *testing.T, s *windowedSession) {
		slow := s.mapDisk(2, "\x61lunar-test-0003")
		s.recv() // the change of the LUNs
		s.useLUN(2 * lun1)
		s.useLUN(2 * lun1)
		s.useLUN(0)
		s.maxCmdSN = s.cmdSN + 3
		slow.block()
		s.queue(3, 0, read10(0, 1), nil)
		if sent := s.queue(10, 2*lun1, read10(0, 1), nil); sent != 4 {
			t.Errorf("the other LUN has %d slots", sent)
		}
		slow.unblock()
		s.finish(7)
	})
}

func TestCommandsOutsideTheWindowAreBounded(t *testing.T) {
	const depth, size = 8, 64 << 10
	for name, x := range map[string]struct{ parkedLimit, outside int }{
		"for a LUN":  {maxParked, outsideWindows * depth},
		"for a host": {32 * size, 12},
	} {
		t.Run(name, func(t *testing.T) {
			withWindowedSession(t, depth, func(t *testing.T, s *windowedSession) {
				synctest.Wait()
				s.f.server.parkedLimit = x.parkedLimit
				for range 2 { // the room returns
					sent := s.queue(100, 0, write10(0, size/512), pattern(size, 1))
					if sent != depth+x.outside {
						t.Fatalf("%d commands wait, want %d", sent, depth+x.outside)
					}
					s.finish(sent)
				}
			})
		})
	}
}
