package iscsi

import (
	"bytes"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// turnstile is a Throttle that lets as many commands pass as the test allows.
type turnstile struct {
	mu               sync.Mutex
	charged, allowed float64
}

func (s *turnstile) Charge(int64) scsi.Turn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.charged++
	return scsi.Turn{Commands: s.charged}
}

func (s *turnstile) Delay(t scsi.Turn) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.Commands > s.allowed {
		return time.Hour
	}
	return 0
}

func (s *turnstile) Waited(scsi.Turn, time.Duration) {}

func (s *turnstile) allow(n float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allowed += n
}

// limitedSession is a session whose LUN 0 is behind a closed turnstile. LUN 1 has no limit.
type limitedSession struct {
	*rawInitiator
	f    *testServer
	gate *turnstile
}

const lun1 = 1 << 48

func withLimitedSession(t *testing.T, test func(*testing.T, limitedSession), change ...func(*Options)) {
	synctest.Test(t, func(t *testing.T) {
		s := limitedSession{f: newFakeClockServer(t, change...), gate: &turnstile{}}
		s.mapDisk(1, "\x61lunar-test-0002")
		s.f.patience = time.Minute
		s.rawInitiator = s.f.readyInitiator("FirstBurstLength", "65536")
		s.f.target.Unit(0).SetThrottle(s.gate)
		test(t, s)
	})
}

func (s limitedSession) mapDisk(lun uint16, naa string) *memoryDisk {
	disk := &memoryDisk{data: make([]byte, testBlocks*512), post: s.f.post}
	lu, err := scsi.NewLogicalUnit(disk, scsi.UnitOptions{NAA: []byte(naa), Serial: "2"})
	if err == nil {
		err = s.f.target.Map(lun, lu)
	}
	if err != nil {
		s.f.t.Fatal(err)
	}
	return disk
}

// useLUN makes the session's first command to a LUN, which gets a unit attention.
func (s limitedSession) useLUN(lun uint64) {
	h := s.command(cdb(0x00), 0, 0)
	h.SetLUN(lun)
	s.send(h, nil)
	s.expect(pdu.OpSCSIResponse)
}

func (s limitedSession) startWrite(lba int, data []byte) *pdu.Header {
	h := s.command(write10(lba, len(data)/512), pdu.FlagWrite, len(data))
	s.send(h, data)
	return h
}

func (s limitedSession) start(cdb []byte, attr scsi.TaskAttribute) *pdu.Header {
	h := s.command(cdb, 0, 0)
	h[1] = h[1]&^7 | byte(attr)
	s.send(h, nil)
	return h
}

// expectDone checks that these commands end well, in this order.
func (s limitedSession) expectDone(commands ...*pdu.Header) {
	s.t.Helper()
	for _, h := range commands {
		if a := s.expectGood(); a.ITT() != h.ITT() {
			s.t.Fatalf("command %d has ended, want %d", a.ITT(), h.ITT())
		}
	}
}

func (s limitedSession) expectNothingWritten() {
	s.t.Helper()
	s.gate.allow(100)
	time.Sleep(2 * scsi.MaxThrottleWait)
	s.f.expectContent(0, make([]byte, 512))
}

// In a session with one LUN, nothing else needs the slots.
func TestHeldCommandsCloseTheWindow(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		var writes []*pdu.Header
		for i := range 4 {
			writes = append(writes, s.startWrite(8*i, pattern(4096, byte(i))))
		}
		ping := s.request(pdu.OpNopOut, pdu.FlagFinal)
		s.cmdSN--
		ping.SetImmediate()
		s.send(ping, nil)
		if a := s.expect(pdu.OpNopIn); a.MaxCmdSN() != a.ExpCmdSN()-1 {
			t.Errorf("the window is %d to %d", a.ExpCmdSN(), a.MaxCmdSN())
		}
		if synctest.Wait(); s.f.buffers.inUse() > 0 {
			t.Errorf("held commands have %d buffers", s.f.buffers.inUse())
		}
		for i, h := range writes {
			s.expectSilence()
			s.gate.allow(1)
			s.expectDone(h)
			s.f.expectContent(8*i, pattern(4096, byte(i)))
		}
	}, func(o *Options) { o.QueueDepth = 4 })
}

func TestWhatPassesHeldCommands(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.useLUN(lun1)
		s.startWrite(0, pattern(512, 1))
		began := time.Now()
		s.expectDone(s.start(cdb(0x00), scsi.Simple), s.start(cdb(0x35), scsi.Simple))
		h := s.command(read10(0, 1), pdu.FlagRead, 512)
		h.SetLUN(lun1)
		s.send(h, nil)
		if s.collect(h.ITT(), 512); time.Since(began) >= maxThrottleSleep {
			t.Errorf("they took %v", time.Since(began))
		}
	})
}

func TestOrderedTaskKeepsItsPlace(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		write := s.startWrite(0, pattern(512, 1))
		flush := s.start(cdb(0x35), scsi.Ordered)
		behind := s.start(cdb(0x00), scsi.Simple)
		s.expectDone(s.start(cdb(0x00), scsi.HeadOfQueue))
		s.expectSilence()
		s.gate.allow(1)
		s.expectDone(write, flush, behind)
	})
}

func TestWaitIsBounded(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		began := time.Now()
		var writes []*pdu.Header
		for i := range 100 {
			writes = append(writes, s.startWrite(i, pattern(512, 1)))
		}
		compare := cdb(0x89, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1)
		heartbeat := s.command(compare, pdu.FlagWrite, 1024)
		s.send(heartbeat, make([]byte, 1024))
		if s.expectDone(heartbeat); time.Since(began).Round(100*time.Millisecond) != time.Second {
			t.Errorf("COMPARE AND WRITE took %v", time.Since(began))
		}
		if s.expectDone(writes...); time.Since(began).Round(time.Second) != scsi.MaxThrottleWait {
			t.Errorf("the writes took %v", time.Since(began))
		}
	})
}

// After a long wait a write needs a new sign of its host.
func TestHeldWriteIsNotLate(t *testing.T) {
	confirm := func(o *Options) { o.ConfirmTime = 2 * time.Second }
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.startWrite(0, pattern(512, 1))
		time.Sleep(3 * time.Second)
		s.expectNothingWritten() // the ping stays unanswered
	}, confirm)
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.expectDone(s.startWrite(0, pattern(512, 1)))
		s.f.expectContent(0, pattern(512, 1))
	}, confirm)
}

func TestHeldWriteIsEnded(t *testing.T) {
	manage := func(fn pdu.TaskFunction) func(limitedSession, *pdu.Header) {
		return func(s limitedSession, h *pdu.Header) {
			if r := s.manage(fn, 0, h); r != pdu.TaskComplete {
				s.t.Errorf("result %d", r)
			}
		}
	}
	for name, end := range map[string]func(limitedSession, *pdu.Header){
		"abort": manage(pdu.AbortTask), "abort of the set": manage(pdu.AbortTaskSet),
		"LUN reset": manage(pdu.LUNReset), "target reset": manage(pdu.TargetWarmReset),
		"close": func(s limitedSession, _ *pdu.Header) { s.conn.Close() },
		"logout": func(s limitedSession, _ *pdu.Header) {
			s.send(s.request(pdu.OpLogoutRequest, pdu.FlagFinal), nil)
			s.expect(pdu.OpLogoutResponse)
		},
		"unmap": func(s limitedSession, _ *pdu.Header) {
			began := time.Now()
			_ = s.f.target.Unmap(0)
			if s.expectSense(0x05, 0x25, 0); time.Since(began) > 2*maxThrottleSleep {
				s.t.Errorf("the answer took %v", time.Since(began))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLimitedSession(t, func(t *testing.T, s limitedSession) {
				h := s.startWrite(0, pattern(512, 1))
				s.expectSilence()
				end(s, h)
				synctest.Wait()
				for _, r := range s.f.server.reactors {
					_ = r.lane.Post(func() {
						if r.holds.parkedBytes != 0 {
							t.Errorf("%d bytes stay parked", r.holds.parkedBytes)
						}
					})
				}
				s.expectNothingWritten()
			})
		})
	}
}

func TestAbortAllAnswersAHeldWriteWithoutTAS(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.clearTAS()
		s.startWrite(0, pattern(512, 1))
		s.expectSilence()
		s.f.target.Unit(0).AbortAll(func() {})
		if a := s.expect(pdu.OpSCSIResponse); a.scsiStatus() != scsi.TaskAborted {
			t.Errorf("the write ended with %v", a.scsiStatus())
		}
		s.expectNothingWritten()
	})
}

// A host that learns of a new disk under the LUN does not thereby send its held write there.
func TestHeldWriteMissesTheNextDisk(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		s.startWrite(0, pattern(512, 1))
		time.Sleep(maxThrottleSleep / 4)
		_ = s.f.target.Unmap(0)
		next := s.mapDisk(0, "\x61lunar-test-0003")
		s.send(s.command(cdb(0xA0, 0, 0, 0, 0, 0, 0, 0, 1, 0), pdu.FlagRead, 256), nil)
		s.expect(pdu.OpDataIn)
		s.clearAttention()
		s.expectSense(0x05, 0x25, 0)
		if !bytes.Equal(next.peek(0, 512), make([]byte, 512)) {
			t.Error("the write has reached the next disk")
		}
	})
}

// Without room for their data, commands run early and the window narrows until the rest fits.
func TestCrowdedLaneNarrowsTheWindow(t *testing.T) {
	withLimitedSession(t, func(t *testing.T, s limitedSession) {
		const fit, sent, depth = 16, 20, 128
		synctest.Wait()
		s.f.server.parkedLimit = fit * 4096
		for i := range sent {
			s.startWrite(8*i, pattern(4096, byte(i)))
		}
		answer := func(n int) (open uint32) {
			for range n {
				a := s.expectGood()
				open = a.MaxCmdSN() + 1 - s.cmdSN
			}
			return open
		}
		if open := answer(sent - fit); open != depth-sent {
			t.Errorf("%d slots are open, want %d", open, depth-sent)
		}
		s.expectSilence()
		s.gate.allow(sent)
		if open := answer(fit); open != depth {
			t.Errorf("%d slots are open in the end", open)
		}
		for i := range sent {
			s.f.expectContent(8*i, pattern(4096, byte(i)))
		}
	})
}

// limit puts the world's first LUN behind a turnstile. Only ticks release held commands, which keeps
// a run deterministic.
func (w *simWorld) limit() {
	w.gate = &turnstile{}
	w.units[0].SetThrottle(w.gate)
	w.server.parkedLimit = pickOne(w.rnd, 4<<10, 64<<10, maxParked)
	for _, r := range w.server.reactors {
		r.holds.timer = time.AfterFunc(time.Hour, func() {})
	}
}

// holds reports whether the target has a held command, which its initiator may have given up.
func (w *simWorld) holds() bool {
	for _, r := range w.server.reactors {
		if len(r.holds.queues) > 0 {
			return true
		}
		if r.holds.parkedBytes != 0 {
			w.fail("ParkedBytes", "%d bytes are parked for no command", r.holds.parkedBytes)
		}
	}
	return false
}
