package scsi

import (
	"slices"
	"testing"
	"time"
)

// chargeLog is a Throttle whose turns never come.
type chargeLog struct{ bytes []int64 }

func (l *chargeLog) Charge(n int64) Turn        { l.bytes = append(l.bytes, n); return Turn{} }
func (l *chargeLog) Delay(Turn) time.Duration   { return time.Hour }
func (l *chargeLog) Waited(Turn, time.Duration) {}

// hold takes a command as far as a transport does before it waits.
func (b *testbed) hold(cdb [16]byte, out []byte) (c *Command, waits bool) {
	c = &Command{CDB: cdb, Nexus: b.nexus, Expected: len(out), Done: func(*Command) {}}
	b.target.Decode(c)
	return c, c.MayWait() && c.BeginWait(out) && c.Delay() > 0
}

func TestCosts(t *testing.T) {
	const free = -1
	b := newTestbed(t, 64, nil)
	list := (&copyBuilder{}).target(b.naa()).blocks(0, 0, 8, 0, 8).list()
	for _, c := range []struct {
		cdb  [16]byte
		out  []byte
		want int64
	}{
		{read10(0, 8), nil, 4096},
		{cdb16(0x8A, 0, 0, 4096), nil, 2 << 20},
		{cdb16(0x88, 0, 0, 1<<31), nil, MaxTransfer},
		{cdb10(0x2F, 0, 0, 16), nil, 8192},
		{cdb16(0x89, 0, 0, 1), fill(2, 0), 1024},
		{cdb16(0x93, 0, 0, 32), fill(1, 0), 16384},
		{cdb16(0x93, 0x08, 0, 32), fill(1, 1), 16384},
		{cdb16(0x93, 0x08, 0, 32), fill(1, 0), 0},
		{cdb10(0x42, 0, 0, 24), make([]byte, 24), 0},
		{copyCDB(len(list)), list, 0},
		{cdb(0x00), nil, free},
		{cdb(0x12, 0, 0, 0, 96), nil, free},
		{cdb(0x35), nil, free},
		{cdb(opPersistentReserveOut, 0, 0, 0, 0, 0, 0, 0, 24), make([]byte, 24), free},
	} {
		log := &chargeLog{}
		b.unit.SetThrottle(log)
		if _, waits := b.hold(c.cdb, c.out); waits != (c.want != free) || waits && log.bytes[0] != c.want {
			t.Errorf("%s: waits: %v, charged %v, want %d", CommandName(&c.cdb), waits, log.bytes, c.want)
		}
		b.unit.SetThrottle(nil)
		if _, waits := b.hold(c.cdb, c.out); waits {
			t.Errorf("%s waits without a limit", CommandName(&c.cdb))
		}
	}
}

// A copy that is sent to a unit without a limit waits for that of its source, and is charged to it.
func TestCopyIsChargedToItsUnits(t *testing.T) {
	b := newTestbed(t, 64, nil)
	options, store, log := testOptions(), newMemoryBackend(64), &chargeLog{}
	options.NAA = slices.Clone(options.NAA)
	options.NAA[7]++
	store.store(fill(8, 1), 0)
	source, err := NewLogicalUnit(store, options)
	if err == nil {
		err = b.target.Map(1, source)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.run(b.nexus, cdb(0x00), nil, 0) // the unit attention
	source.SetThrottle(log)
	list := (&copyBuilder{}).target(options.NAA).target(b.naa()).blocks(0, 1, 8, 0, 0).list()
	_, waits := b.hold(copyCDB(len(list)), list)
	if c := b.copy(b.nexus, list); !waits || c.Status != Good || !slices.Equal(log.bytes, []int64{0, 4096}) {
		t.Errorf("waits: %v, status %v, charged %v", waits, c.Status, log.bytes)
	}
}

// PREEMPT AND ABORT aborts a nexus's tasks like this, without the transport.
func TestAbortReachesAWaitingCommand(t *testing.T) {
	b := newTestbed(t, 64, nil)
	b.unit.SetThrottle(&chargeLog{})
	before, _ := b.hold(write10(0, 1), fill(1, 1))
	b.unit.abortTasks(nil, 0, true, nil, func(int) {})
	after, _ := b.hold(write10(0, 1), fill(1, 1))
	if before.Delay() > 0 || before.EndWait(0) || before.AbortedByServer() || !after.EndWait(0) {
		t.Error("the abort does not end exactly the command before it")
	}
}
