package scsi

import "testing"

// A server skips a preemption, and gets only the record in which the victim has registered again.
func TestSkippedPreemption(t *testing.T) {
	for _, x := range []struct {
		name   string
		action reservationAction
		encode func(*reservationRecord) []byte
		want   Status
	}{
		{"abort", actionPreemptAbort, encodeRecord, TaskAborted},
		{"abort, compact", actionPreemptAbort, encodeCompact, TaskAborted},
		{"abort, older release", actionPreemptAbort, func(rec *reservationRecord) []byte {
			rec.Marks = clearingMarks{}
			return encodeRecord(rec)
		}, TaskAborted},
		{"no abort", actionPreempt, encodeRecord, Good},
		{"no abort, compact", actionPreempt, encodeCompact, Good},
	} {
		t.Run(x.name, func(t *testing.T) {
			cluster := newResetCluster(t, 3)
			near, lagging, third := cluster.servers[0], cluster.servers[1], cluster.servers[2]
			victim := lagging.login(hostTwo)
			near.startReserveOut(near.nexus, actionRegister, 0, 0, keyA)
			cluster.settle()
			lagging.startReserveOut(victim, actionRegister, 0, 0, keyB)
			cluster.settle()
			write, _ := lagging.blockedWrite(victim, Simple, 7)

			near.startReserveOut(near.nexus, x.action, writeExclusiveOnly, keyA, keyB)
			third.follow()
			third.startReserveOut(third.login(hostTwo), actionRegister, 0, 0, keyB)
			state, rec, err := readReservations(cluster.saved)
			if err != nil || !state.registered(write.itl.id()) {
				t.Fatalf("the victim has not registered again: %v", err)
			}
			applied := false
			newest := Saved{x.encode(rec), cluster.saved.Revision}
			if err := lagging.unit.ApplyRecord(newest, func() { applied = true }, func() {}); err != nil {
				t.Fatal(err)
			}
			if applied != (x.want == Good) {
				t.Errorf("with the write in the backend, applied is %v", applied)
			}
			lagging.store.blocked = false
			lagging.store.release()
			if !applied || write.Status != x.want || write.Silent() {
				t.Errorf("applied is %v, and the write ended with %v", applied, write.Status)
			}
		})
	}
}

// A server gets a later record while its own save still waits for acknowledgements.
func TestRecordOvertakesOwnSave(t *testing.T) {
	for _, x := range []struct {
		name                                 string
		ownAbort, otherAbort, registers, old bool
		victim, healthy                      Status
	}{
		{name: "older release", registers: true, old: true, victim: Good, healthy: Good},
		{name: "own abort", ownAbort: true, registers: true, victim: TaskAborted, healthy: Good},
		{name: "other abort", otherAbort: true, victim: TaskAborted, healthy: Good},
		{name: "skipped abort", otherAbort: true, registers: true, victim: TaskAborted, healthy: TaskAborted},
	} {
		t.Run(x.name, func(t *testing.T) {
			cluster := newResetCluster(t, 3)
			near, far, third := cluster.servers[0], cluster.servers[1], cluster.servers[2]
			victim := near.login(hostTwo)
			near.startReserveOut(near.nexus, actionRegister, 0, 0, keyA)
			cluster.settle()
			near.startReserveOut(victim, actionRegister, 0, 0, keyB)
			cluster.settle()
			healthyWrite, _ := near.blockedWrite(near.nexus, Simple, 6)
			victimWrite, _ := near.blockedWrite(victim, Simple, 7)

			if x.ownAbort {
				near.startReserveOut(near.nexus, actionPreemptAbort, writeExclusiveOnly, keyA, keyB)
			} else {
				near.startReserveOut(near.nexus, actionRegister, 0, keyA, keyA)
			}
			if x.otherAbort {
				far.startReserveOut(far.nexus, actionPreemptAbort, writeExclusiveOnly, keyA, keyB)
			}
			if x.registers {
				third.follow()
				third.startReserveOut(third.login(hostTwo), actionRegisterIgnore, 0, 0, keyB)
			}
			_, rec, err := readReservations(cluster.saved)
			if err != nil || cluster.saved.Revision < 4 {
				t.Fatalf("there is no later record: %v", err)
			}
			if x.old {
				rec.Marks = clearingMarks{}
				cluster.saved.Record = encodeRecord(rec)
			}
			near.follow()
			if waits := len(near.aborting) > 0; waits != (x.victim == TaskAborted) {
				t.Errorf("the acknowledgement waits: %v", waits)
			}
			near.store.blocked = false
			near.store.release()
			if victimWrite.Status != x.victim || healthyWrite.Status != x.healthy {
				t.Errorf("the victim's write ended with %v, the other write with %v", victimWrite.Status, healthyWrite.Status)
			}
		})
	}
}

// A registrant learns that the reservation was released, although its server gets only the second of two records.
func TestSkippedRecordKeepsUnitAttention(t *testing.T) {
	for _, x := range []struct {
		name    string
		before  reservationType
		actions []reservationAction
	}{
		{"release of a skipped reservation", noReservation, []reservationAction{actionReserve, actionRelease}},
		{"skipped change of the type", writeExclusive, []reservationAction{actionPreempt, actionRegister}},
	} {
		t.Run(x.name, func(t *testing.T) {
			b := newResetCluster(t, 1).servers[0]
			registrant := b.login(hostTwo)
			holder := nexusID{initiator: "holder"}
			state := &reservationState{}
			state.set(holder, keyA)
			state.set(b.run(registrant, cdb(0x00), nil, 0).itl.id(), keyB)
			state.setReservation(holder, x.before)
			deliver := func(fx reservationEffects) {
				saved := Saved{encodeRecord(state.sharedRecord(&fx)), state.revision + 1}
				if err := b.unit.ReservationsChanged(saved, func() {}); err != nil {
					t.Fatal(err)
				}
			}
			var fx reservationEffects
			deliver(fx)
			for _, action := range x.actions {
				state.revision++
				state, fx, _ = state.apply(&reservationRequest{
					action: action, nexus: holder, kind: writeExclusiveOnly, key: keyA, actionKey: keyA,
				})
			}
			deliver(fx)
			b.wantSense(b.run(registrant, cdb(0x00), nil, 0), unitAttention, attentionCodes[attnReservationsReleased])
		})
	}
}
