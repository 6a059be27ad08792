package scsi

import (
	"bytes"
	"syscall"
	"testing"
)

// longChanges are the commands that change the medium after another backend call.
var longChanges = map[string]changeCommand{
	"UNMAP":                    scatteredUnmap(2*maxConcurrentUnmaps + 1),
	"WRITE SAME":               {cdb: cdb10(0x41, 0, 0, 8192), data: fill(1, 2)},
	"ORWRITE":                  {cdb: cdb16(0x8B, 0, 0, 1), data: fill(1, 2)},
	"EXTENDED COPY, offloaded": copyOf(nil, 0, 64, 128),
	"EXTENDED COPY of data":    copyOf(syscall.EXDEV, 0, 64),
	"EXTENDED COPY of holes":   copyOf(syscall.EXDEV, 4096, 4160),
}

// silentCommand is a command whose initiator falls silent during each backend call.
type silentCommand struct {
	Command
	b            *testbed
	disk         *cachingBackend
	asked, ended bool
}

// startSilent runs a command until it asks for proof or ends.
func startSilent(t *testing.T, x changeCommand) *silentCommand {
	s := &silentCommand{}
	s.b, s.disk = newCachingTestbed(t, true, x.copyErr)
	s.disk.blocked = true
	s.Command = Command{CDB: x.cdb, Nexus: s.b.nexus, Tag: 7, Expected: len(x.data), Data: bytes.Clone(x.data)}
	s.Done, s.Confirm = func(*Command) { s.ended = true }, func() { s.asked = true }
	s.b.target.Decode(&s.Command)
	s.proceed(func() { s.b.target.Execute(&s.Command) })
	return s
}

func (s *silentCommand) proceed(begin func()) {
	s.asked, s.Stale = false, func() bool { return false }
	begin()
	s.Stale = func() bool { return true }
	s.disk.release()
}

func TestNoStepChangesTheMediumAfterTheInitiatorIsGone(t *testing.T) {
	for name, x := range longChanges {
		s := startSilent(t, x)
		changes := s.disk.changes
		inOneStep := 1
		if name == "UNMAP" {
			inOneStep = maxConcurrentUnmaps
		}
		if !s.asked || changes > inOneStep {
			t.Errorf("%s: %d changes, asked: %v", name, changes, s.asked)
			continue
		}
		s.Confirmed(false)
		if !s.ended || s.Status != Busy || s.disk.changes != changes {
			t.Errorf("%s: ended: %v, %v, %d more changes", name, s.ended, s.Status, s.disk.changes-changes)
		}
	}
}

func TestConfirmedStepsHaveTheSameResult(t *testing.T) {
	for name, x := range longChanges {
		b, want := newCachingTestbed(t, true, x.copyErr)
		b.good(x.cdb, x.data, 0)
		s := startSilent(t, x)
		for s.asked {
			s.proceed(func() { s.Confirmed(true) })
		}
		if !s.ended || s.Status != Good || s.disk.changes != want.changes || !bytes.Equal(s.disk.data, want.data) {
			t.Errorf("%s: ended: %v, %v, %d changes of %d", name, s.ended, s.Status, s.disk.changes, want.changes)
		}
	}
}

func TestAbortEndsACommandThatAwaitsProof(t *testing.T) {
	for name, x := range longChanges {
		s := startSilent(t, x)
		var r managementResponses
		s.b.target.AbortTask(s.b.nexus, 0, 0, s.Tag, r.done)
		if !s.ended || s.Status != TaskAborted || r.count != 1 {
			t.Errorf("%s: ended: %v, %v, %d answers", name, s.ended, s.Status, r.count)
		}
	}
}

// A copy that has overwritten its own source would copy other data if it were repeated.
func TestUnconfirmedCopyIsNotRepeatedOverItsSource(t *testing.T) {
	list := (&copyBuilder{}).target(testOptions().NAA).blocks(0, 0, 8, 0, 4).blocks(0, 0, 8, 64, 128).list()
	s := startSilent(t, changeCommand{cdb: copyCDB(len(list)), data: list})
	s.proceed(func() { s.Confirmed(true) })
	s.Confirmed(false)
	if !s.ended || s.Status != CheckCondition {
		t.Errorf("ended: %v, %v", s.ended, s.Status)
	}
}
