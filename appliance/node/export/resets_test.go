package export

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"lunar/appliance/cluster/elections"
	"lunar/internal/eventually"
	"lunar/iscsi/scsi"
)

const (
	resetMark  = `"marks":{"reset":{"server":1,"serial":1}}`
	preemption = `"aborts":[{"initiator":"host","target":"` + rigTarget + `","port":1}]`
)

// A reset or PREEMPT AND ABORT is not acknowledged while an aborted write is with the disk, whichever records
// arrive. A reset holds back only the settled revision, for which reservations do not wait.
func TestAcknowledgementWaitsForAbortedTasks(t *testing.T) {
	const before, later = rigRevision, rigRevision + 2
	for name, x := range map[string]struct {
		first, second string
		applied       int64
	}{
		"reset":                    {resetMark, resetMark, later},
		"missed reset":             {"", resetMark, later},
		"preemption":               {preemption, `"generation":1`, before},
		"both at once":             {resetMark + "," + preemption, resetMark, before},
		"preemption after a reset": {resetMark, resetMark + "," + preemption, before + 1},
	} {
		t.Run(name, func(t *testing.T) {
			r := newStoreRig(t)
			u := r.serve(1)
			r.write(u)
			if x.first != "" {
				must(t, r.apply(u.naa, recordAt(before+1, x.first)))
			}
			must(t, r.apply(u.naa, recordAt(later, x.second)))
			r.expect(u, x.applied, before)
			u.disk.done(nil)
			r.expect(u, later, later)
		})
	}
}

func TestFailedAcknowledgementIsRepeated(t *testing.T) {
	r := newStoreRig(t)
	u := r.serve(1)
	r.cluster.failures.Store(3)
	must(t, r.apply(u.naa, recordAt(rigRevision+1, resetMark)))
	r.expect(u, rigRevision+1, rigRevision+1)
	r.cluster.failures.Store(3)
	r.withdraw(u)
	r.expectLeft(u)
}

// The other nodes wait for the writes of a unit that is no longer served, also if its image is served again.
func TestRetiredUnitIsAwaited(t *testing.T) {
	for _, again := range []bool{false, true} {
		r := newStoreRig(t)
		u := r.serve(1)
		write := r.write(u)
		r.withdraw(u)
		if again {
			r.serve(1)
			must(t, r.apply(u.naa, recordAt(rigRevision+1, resetMark)))
			r.expect(u, rigRevision+1, rigRevision) // the reset waits for the settled revision
		} else {
			r.expect(u, rigRevision, rigRevision)
		}
		u.disk.done(nil)
		if write.Status != scsi.TaskAborted || write.Silent() {
			t.Errorf("the write has ended with %v, silent %v", write.Status, write.Silent())
		}
		if again {
			r.expect(u, rigRevision+1, rigRevision+1)
		} else {
			r.expectLeft(u)
		}
	}
}

// Without a cluster no acknowledgement is awaited, so the reset itself has to find the former unit.
func TestResetOnASingleNodeAwaitsTheFormerUnit(t *testing.T) {
	r := newStoreRig(t)
	former := r.serve(1)
	r.write(former)
	r.withdraw(former)
	if r.isAborting() {
		t.Error("a new session would wait for the retired unit")
	}
	next, answered := r.serve(1), false // through another target
	next.target.LUNReset(next.target.NewNexus("other", 1), 0, 0, func(scsi.ManagementResponse) { answered = true })
	if answered {
		t.Error("the reset is complete while an older write is with the disk")
	}
	former.disk.done(nil)
	if got := r.tbl.lineage.predecessors(next.naa)(former.lu); len(got) > 0 {
		t.Error("a late PREEMPT AND ABORT of the former unit would abort its successor's tasks")
	}
	if left := r.tbl.lineage.of(next.naa); !answered || len(left) != 1 {
		t.Errorf("after the write: answered %t, with %d units listed", answered, len(left))
	}
}

// Only a record that aborts tasks, and those after it, wait for a write that hangs on a retired unit.
func TestRetiredUnitDelaysNoPlainReservation(t *testing.T) {
	r := newStoreRig(t)
	u := r.serve(1)
	r.write(u)
	r.withdrawClosing(u, func() error { return r.apply(u.naa, recordAt(rigRevision+1, `"generation":1`)) })
	for i, fields := range []string{`"generation":2`, preemption, `"generation":4`} {
		must(t, r.apply(u.naa, recordAt(rigRevision+2+int64(i), fields)))
		r.expect(u, rigRevision+2, rigRevision)
	}
	u.disk.done(nil)
	r.expectLeft(u)
}

func TestLateAcknowledgementIsWithdrawn(t *testing.T) {
	r := newStoreRig(t)
	u := r.serve(1)
	r.cluster.failures.Store(1)
	must(t, r.apply(u.naa, recordAt(rigRevision+1, `"generation":1`)))
	late, _ := r.published(u)
	r.withdraw(u)
	r.expectLeft(u)
	_, err := r.cluster.acknowledge(t.Context(), late) // the attempt that had timed out
	must(t, err)
	must(t, r.apply(u.naa, recordAt(rigRevision+2, `"generation":2`)))
	r.expectLeft(u)
}

// A save that ends after its unit was served again must not hide its record from the new unit. It may also begin
// after that, for a command that was waiting for an earlier save.
func TestLateSaveReachesTheNextUnit(t *testing.T) {
	for _, beginsLate := range []bool{false, true} {
		r := newStoreRig(t)
		u := r.serve(1)
		for range maxRecordWrites { // the save waits for its turn
			r.writes <- struct{}{}
		}
		record, saved := recordAt(rigRevision+1, resetMark), make(chan error, 1)
		change := scsi.RecordChange{Unit: u.naa, Record: record.Record, After: rigRevision, Source: u.lu}
		save := func() { r.SaveChange(0, change, func(_ int64, err error) { saved <- err }) }
		if !beginsLate {
			save()
		}
		r.withdraw(u)
		next := r.serve(1)
		write := r.write(next)
		if beginsLate {
			save()
		}
		<-r.writes
		must(t, <-saved)
		r.expect(next, rigRevision, rigRevision)

		must(t, r.apply(next.naa, record))
		next.disk.done(nil)
		if write.Status != scsi.TaskAborted {
			t.Errorf("the record has not aborted the write, which ended with %v", write.Status)
		}
		r.expect(next, rigRevision+1, rigRevision+1)
	}
}

// The watch must not give a unit its own record, also while an earlier unit of the image is retiring.
func TestOwnSaveIsNotAppliedAgain(t *testing.T) {
	r := newStoreRig(t)
	u := r.serve(1)
	r.write(u)
	r.withdraw(u)
	next := r.serve(1)
	write := r.write(next)
	record, saved := recordAt(rigRevision+1, resetMark), make(chan error, 1)
	change := scsi.RecordChange{Unit: u.naa, Record: record.Record, After: rigRevision, Source: next.lu}
	var stored int64
	change.Stored = func(revision int64) { stored = revision }
	r.SaveChange(0, change, func(_ int64, err error) { saved <- err })
	must(t, <-saved)
	if stored != record.Revision {
		t.Errorf("the unit was told revision %d for its record", stored)
	}
	must(t, r.apply(next.naa, record))
	next.disk.done(nil)
	if write.Status != scsi.Good {
		t.Errorf("the unit's own record has ended its write with %v", write.Status)
	}
}

func TestFencingDelaysNoOtherSave(t *testing.T) {
	const fenced = 4 * maxRecordWrites
	r := newStoreRig(t)
	for i := range fenced {
		r.SaveChange(0, scsi.RecordChange{Unit: fmt.Sprint(i), Aborts: true}, func(int64, error) {})
	}
	eventually.True(t, "all wait for the lost node", func() bool { return r.cluster.waiting.Load() == fenced })
	saved := make(chan error, 1)
	r.Save(0, "other", nil, 0, func(_ int64, err error) { saved <- err })
	must(t, <-saved)
	if n := r.cluster.waiting.Load(); n != fenced {
		t.Errorf("the save has outlasted %d preemptions", fenced-n)
	}
}

// The table is closed while the lanes still run, so that they get the responses.
func TestCloseAnswersWhatIsPending(t *testing.T) {
	r := newStoreRig(t)
	answers := make(chan error, 4)
	begin := func() {
		r.SaveReset("a", func(scsi.Saved) ([]byte, error) { return nil, nil }, func(err error) { answers <- err })
		r.SaveChange(0, scsi.RecordChange{Unit: "b", Aborts: true}, func(_ int64, err error) { answers <- err })
	}
	begin()
	eventually.True(t, "both wait for the lost node", func() bool { return r.cluster.waiting.Load() == 2 })
	r.tbl.Close()
	begin()
	if len(answers) != cap(answers) {
		t.Fatalf("%d of %d are answered", len(answers), cap(answers))
	}
	for range cap(answers) {
		if err := <-answers; err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the answer is %v", err)
		}
	}
}

// The guard kills a node whose return takes longer than the rest of its lease.
func TestRenewalOfManyUnitsNeedsFewCalls(t *testing.T) {
	const units, batches = 4 * elections.MaxAcknowledgements, 4
	r := newStoreRig(t)
	var last *rigUnit
	for i := range units {
		last = r.serve(i)
	}
	clear(r.cluster.acks)
	r.cluster.lease++
	r.cluster.stored[last.naa] = recordAt(rigRevision+1, resetMark)
	r.cluster.calls.Store(0)
	must(t, r.renew(t.Context()))
	r.expect(last, rigRevision+1, rigRevision+1)
	const ofTheReset = 1 + 3 // its record, and its publications at most
	if calls := r.cluster.calls.Load(); calls > batches+1+ofTheReset || len(r.cluster.acks) != units {
		t.Errorf("%d calls have acknowledged %d of %d units", calls, len(r.cluster.acks), units)
	}
}
