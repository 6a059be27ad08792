package iscsi

import (
	"bytes"
	"testing"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

const testHold = 10 * time.Second

// withUnavailablePort runs test on a session whose LUN 0 has just become unavailable. before runs while it still serves.
func withUnavailablePort(t *testing.T, before func(limitedSession), test func(limitedSession)) {
	withLimitedSession(t, func(_ *testing.T, s limitedSession) {
		lu := s.f.target.Unit(0)
		lu.SetThrottle(nil)
		lu.SetSinglePathHold(testHold)
		before(s)
		s.setPortState(scsi.Unavailable)
		s.startWrite(0, make([]byte, 512))
		s.expectSense(0x6, 0x2A, 0x06)
		test(s)
	})
}

func (s limitedSession) setPortState(state scsi.AccessState) {
	groups := []scsi.PortGroup{{ID: 1, State: state, Ports: []uint16{DefaultGroup}}}
	if err := s.f.target.Unit(0).SetPortGroups(groups); err != nil {
		s.t.Fatal(err)
	}
}

func (s limitedSession) expectPortUnavailable() { s.expectSense(0x2, 0x04, 0x0C) }

func TestRefusalOfTheOnlyPathIsDelayed(t *testing.T) {
	for name, end := range map[string]func(limitedSession, *pdu.Header){
		"the port returns": func(s limitedSession, _ *pdu.Header) {
			s.setPortState(scsi.ActiveOptimized)
			s.expectBusy()
		},
		"the unit is replaced": func(s limitedSession, _ *pdu.Header) {
			s.f.target.Unmap(0)
			s.expectBusy()
		},
		"the limit passes": func(s limitedSession, _ *pdu.Header) {
			time.Sleep(testHold / 2)
			s.expectPortUnavailable()
		},
		"the hold is withdrawn": func(s limitedSession, _ *pdu.Header) {
			s.f.target.Unit(0).SetSinglePathHold(0)
			s.expectPortUnavailable()
		},
		"a path checker appears": func(s limitedSession, _ *pdu.Header) {
			s.start(cdb(0x00), scsi.Simple)
			s.expectPortUnavailable()
			s.expectPortUnavailable()
		},
		"it is aborted": func(s limitedSession, write *pdu.Header) {
			if r := s.manage(pdu.AbortTask, 0, write); r != pdu.TaskComplete {
				s.t.Errorf("ABORT TASK: %d", r)
			}
			time.Sleep(testHold)
			s.expectSilence()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withUnavailablePort(t, func(limitedSession) {}, func(s limitedSession) {
				data := bytes.Repeat([]byte{7}, 512)
				write := s.startWrite(0, data)
				time.Sleep(testHold / 2)
				s.dataOut(write.ITT(), pdu.NoTag, 0, 0, data, true) // must not start the command again
				s.expectSilence()
				began := time.Now()
				end(s, write)
				if took := time.Since(began); took > 2*time.Second && name != "the limit passes" && name != "it is aborted" {
					s.t.Errorf("the response took %v", took)
				}
				s.f.expectContent(0, make([]byte, 512))
			})
		})
	}
}

func TestRefusalOfAMultipathInitiatorIsImmediate(t *testing.T) {
	askForGroups := func(s limitedSession) { s.fetch(cdb(0xA3, 0x0A, 0, 0, 0, 0, 0, 0, 0, 16), 16) }
	withUnavailablePort(t, askForGroups, func(s limitedSession) {
		began := time.Now()
		s.startWrite(0, make([]byte, 512))
		if s.expectPortUnavailable(); time.Since(began) > time.Second {
			s.t.Errorf("the refusal took %v", time.Since(began))
		}
	})
}

// QEMU counts a unit attention as a retry, and pauses four times as long after each.
func TestInitiatorThatWaitedGetsNoAccessStateAttention(t *testing.T) {
	withUnavailablePort(t, func(limitedSession) {}, func(s limitedSession) {
		data := make([]byte, 512)
		s.startWrite(0, data)
		time.Sleep(testHold / 2)
		s.setPortState(scsi.ActiveOptimized)
		s.expectBusy()
		s.fetch(cdb(0x25), 8) // READ CAPACITY succeeds at the first try

		s.fetch(cdb(0xA3, 0x0A, 0, 0, 0, 0, 0, 0, 0, 16), 16) // multipath software has started
		s.setPortState(scsi.ActiveNonOptimized)
		s.startWrite(0, data)
		s.expectSense(0x6, 0x2A, 0x06)
	})
}
