package iscsi

import (
	"testing"
	"time"

	"lunar/iscsi/pdu"
	"lunar/iscsi/scsi"
)

// steppedDisk completes a write when the test says so.
type steppedDisk struct {
	nullDisk
	writes int
	done   func(error)
}

func (s *steppedDisk) Write(_ int, _ []byte, _ int64, _ bool, done func(error)) {
	s.writes++
	s.done = done
}

// longCommand is a WRITE SAME of three steps. Its initiator fell silent during the first.
type longCommand struct {
	*silentSession
	disk *steppedDisk
}

func newLongCommand(t *testing.T) longCommand {
	s, sn := newPump(t)
	d := longCommand{&silentSession{s, t, sn}, &steppedDisk{}}
	d.conn.opts().ConfirmTime = time.Minute
	lu, err := scsi.NewLogicalUnit(d.disk, scsi.UnitOptions{NAA: []byte("\x61lunar-test-0002"), Serial: "2"})
	if err == nil {
		err = d.conn.session.export.Target.Map(1, lu)
	}
	if err != nil {
		t.Fatal(err)
	}
	const blocks = 3 * scsi.MaxData / 512
	for d.disk.writes == 0 && d.sn < sn+4 { // the first tries get unit attentions
		h := scsiHeader(cdb(0x41, 0, 0, 0, 0, 0, 0, blocks>>8, 0), pdu.FlagWrite, 512)
		h.SetLUN(1 << 48)
		d.command(h, make([]byte, 512))
	}
	d.endStepInSilence()
	d.expect("after the silence", 1, 1)
	return d
}

func (d longCommand) endStepInSilence() {
	d.silence()
	d.lane.Post(func() { d.disk.done(nil) })
	d.lane.pump()
}

// expect checks how many steps were begun, and how many commands are under way.
func (d longCommand) expect(when string, steps, commands int) {
	d.t.Helper()
	if d.disk.writes != steps || d.conn.tasks.count != commands {
		d.t.Fatalf("%s: %d steps and %d commands, want %d and %d",
			when, d.disk.writes, d.conn.tasks.count, steps, commands)
	}
}

func TestLongCommandGoesOnWhileItsInitiatorAnswers(t *testing.T) {
	d := newLongCommand(t)
	d.pong()
	d.expect("the first answer", 2, 1)
	d.endStepInSilence()
	d.expect("the second silence", 2, 1)
	d.pong()
	d.expect("the second answer", 3, 1)
	d.endStepInSilence()
	d.expect("the last step", 3, 0)
}

func TestLongCommandEndsWhenItsInitiatorIsGone(t *testing.T) {
	d := newLongCommand(t)
	for start, passed := time.Now(), time.Duration(0); passed < 10*time.Second; passed += 250 * time.Millisecond {
		d.conn.reactor.tick(start.Add(passed))
		d.lane.pump()
	}
	d.expect("without an answer", 1, 0)
	d.pong()
	d.expect("a late answer", 1, 0)
}

// The reply to a ping proves only that the initiator was there when the ping was sent.
func TestLongCommandTakesNoOldAnswer(t *testing.T) {
	d := newLongCommand(t)
	d.conn.lastSeen.pingAt = d.conn.lastSeen.pingAt.Add(-time.Hour)
	asked := d.conn.nopTag
	d.pong()
	if d.expect("an old answer", 1, 1); d.conn.nopTag == asked {
		t.Fatal("no new ping")
	}
	d.pong()
	d.expect("a new answer", 2, 1)
}

func TestLongCommandEndsWithItsConnection(t *testing.T) {
	d := newLongCommand(t)
	d.received(0, nil)
	d.lane.batch()
	d.lane.pump()
	if d.expect("the end", 1, 0); !d.conn.finished || d.conn.bufferBytes != 0 {
		t.Errorf("finished: %v, %d bytes held", d.conn.finished, d.conn.bufferBytes)
	}
}
