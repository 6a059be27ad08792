package scsi

import "testing"

// writeThrough reports whether the unit makes a plain write durable before GOOD, and says so in
// MODE SENSE.
func (b *testbed) writeThrough() bool {
	b.t.Helper()
	before := b.store.fuas
	b.good(write10(0, 1), fill(1, 1), 0)
	durable := b.store.fuas > before
	page := b.good(cdb(0x1A, 0x08, 0x08, 0, 255), nil, 255)
	if told := page.Data[4+2]&0x04 == 0; told != durable {
		b.t.Fatalf("MODE SENSE says write-through %v, writes say %v", told, durable)
	}
	return durable
}

// A host that has seen the write cache off never flushes again and does not check again.
func TestWriteCacheStaysOffAfterReset(t *testing.T) {
	b := newTestbed(t, 64, nil)
	b.modeSelect(b.nexus, cachingPage(0))
	var r managementResponses
	b.target.LUNReset(b.nexus, 0, 0, r.done)
	b.pending(b.nexus)
	if !b.writeThrough() {
		t.Error("a LUN reset has switched the write cache on")
	}
}

func TestWriteCacheStaysOffAfterRestart(t *testing.T) {
	store := &savedReservations{records: map[string]Saved{}}
	options := TargetOptions{Reservations: ReservationOptions{Store: store}}
	for _, what := range []string{"first start", "restart"} {
		b := newTestbed(t, 64, nil)
		b.target = NewTarget(b.target.name, options)
		if err := b.target.Map(0, b.unit); err != nil {
			t.Fatal(err)
		}
		b.nexus = b.login("host")
		if what == "first start" {
			b.modeSelect(b.nexus, cachingPage(0))
		}
		if !b.writeThrough() {
			t.Errorf("%s: the write cache is on", what)
		}
	}
}

func TestModeParametersOnEveryServer(t *testing.T) {
	store, beds := newServers(t, 2)
	a, b := beds[0], beds[1]
	list := append(cachingPage(0), controlPage(0x04, 0x08, 0x40)[4:]...)
	selected, _ := a.start(a.nexus, 0, Simple, 1, cdb(0x15, 0x10, 0, 0, byte(len(list))), list, 0)
	store.settle()
	if selected.Status != Good {
		t.Fatalf("MODE SELECT: %v", selected.Status)
	}
	c := b.run(b.nexus, cdb(0x00), nil, 0)
	b.wantSense(c, unitAttention, 0x2A01)
	if c.Sense[0] != 0x72 {
		t.Error("the other server does not know D_SENSE")
	}
	b.bad(write10(0, 1), fill(1, 1), 0, dataProtect, 0x2702)
	list = controlPage(0, 0, 0)
	b.start(b.nexus, 0, Simple, 1, cdb(0x15, 0x10, 0, 0, byte(len(list))), list, 0)
	store.settle()
	a.wantSense(a.run(a.nexus, cdb(0x00), nil, 0), unitAttention, 0x2A01)
	if !a.writeThrough() || !b.writeThrough() {
		t.Error("a change of another page has switched the write cache on")
	}
}

func TestModeRecord(t *testing.T) {
	m := modeState{softwareProtect: true, ownThresholds: true, thresholds: thresholdKinds}
	m.thresholds[0].enabled, m.thresholds[1].count = true, 7
	r := &reservationState{modes: &m}
	for what, record := range map[string][]byte{"one server": encodeRecord(r.record()), "several": encodeRecord(r.sharedRecord(&reservationEffects{}))} {
		got, err := restoreReservations(Saved{record, 1})
		if err != nil || got.modes == nil || *got.modes != m {
			t.Errorf("%s: %+v, %v from %s", what, got, err, record)
		}
	}
}

// The records that release 0.5 has stored have no mode parameters.
func TestStoredRecordWithoutModeParameters(t *testing.T) {
	b := newTestbed(t, 64, nil)
	b.modeSelect(b.nexus, cachingPage(0))
	older := encodeRecord((&reservationState{generation: 3}).sharedRecord(&reservationEffects{}))
	if err := b.unit.ReservationsChanged(Saved{older, 5}, func() {}); err != nil {
		t.Fatal(err)
	}
	if b.unit.reservations.load().generation != 3 || !b.writeThrough() {
		t.Error("its record has switched the write cache on")
	}
}

// One host's START STOP UNIT does not stop the unit for the others.
func TestStopDoesNotAffectOtherHosts(t *testing.T) {
	b := newTestbed(t, 64, nil)
	other := b.login("other")
	b.good(cdb(0x1B, 0, 0, 0, 0), nil, 0)
	if b.store.flushes != 1 {
		t.Error("stopped without a flush")
	}
	if c := b.run(other, read10(0, 1), nil, 512); c.Status != Good {
		t.Errorf("another host reads: %v % X", c.Status, c.Sense)
	}
	b.good(read10(0, 1), nil, 512)
}
