package export

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
	"lunar/iscsi/scsi"
)

func (r *storeRig) saveAndWait(change scsi.RecordChange) error {
	saved := make(chan error, 1)
	r.SaveChange(0, change, func(_ int64, err error) { saved <- err })
	return <-saved
}

func compactRecord(size int) []byte { return append([]byte{3}, make([]byte, size-1)...) }

// register sends a REGISTER AND IGNORE EXISTING KEY with APTPL, and waits for its end.
func (u *rigUnit) register() (c *scsi.Command) {
	nexus := u.target.NewNexus("host", 1)
	for range 2 { // the first gets a unit attention
		done := make(chan struct{})
		c = &scsi.Command{CDB: [16]byte{0x5F, 6, 8: 24}, Nexus: nexus, Expected: 24, Data: []byte{15: 1, 20: 1, 23: 0}}
		c.Done = func(*scsi.Command) { close(done) }
		u.target.Decode(c)
		u.target.Execute(c)
		<-done
		synctest.Wait()
	}
	return c
}

func TestLimitsOfReservationRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newStoreRig(t)
		units := 0
		add := func(record []byte, registers bool, want error) {
			t.Helper()
			units++
			err := r.saveAndWait(scsi.RecordChange{Unit: fmt.Sprint(units), Record: record, Registers: registers})
			if !errors.Is(err, want) {
				t.Fatalf("record %d of %d bytes: %v, want %v", units, len(record), err, want)
			}
		}
		largest := compactRecord(maxRecordSize)
		add(compactRecord(maxRecordSize+1), true, scsi.ErrNoRegistrationSpace)
		for range maxRegistrationSpace / maxRecordSize {
			add(largest, true, nil)
		}
		add([]byte{1}, true, scsi.ErrNoRegistrationSpace)
		if c := r.serve(1).register(); c.Status != scsi.CheckCondition || c.Sense[12] != 0x55 || c.Sense[13] != 0x04 {
			t.Errorf("a registration without room gets %v, % x", c.Status, c.Sense)
		}
		for range (maxRecordSpace - maxRegistrationSpace) / maxRecordSize {
			add(largest, false, nil)
		}
		last := fmt.Sprint(units)
		add([]byte{1}, false, syscall.EAGAIN)
		must(t, r.saveAndWait(scsi.RecordChange{Unit: "fenced", Record: []byte{1}, Preempts: true}))
		must(t, r.admit("reset", []byte{1}, resetChange))
		must(t, r.saveAndWait(scsi.RecordChange{Unit: last, Record: largest[:1], After: 1}))
		add([]byte{1}, false, nil)
		if got := r.tbl.RefusedReservations(); got != 4 {
			t.Errorf("%d refusals are counted", got)
		}
	})
}

// The watch counts the records of other nodes, and a refusal frees the space of unmapped disks.
func TestRefusalSweepsUnmappedRecords(t *testing.T) {
	n := newDatabaseNode(t, etcdtest.Start(t), "n1")
	var watch sync.WaitGroup
	t.Cleanup(watch.Wait)
	watch.Go(func() { _ = n.follow(t.Context()) })
	n.change(rigNAA(1))
	empty := func() bool { return n.space.fits("other", []byte{1}, 1) }
	n.await("the record is counted", func() bool { return !empty() })
	if n.admit("other", make([]byte, maxRegistrationSpace), registrationChange) == nil {
		t.Fatal("the total is exceeded")
	}
	must(t, n.maintain(t.Context()))
	n.await("the record is deleted", empty)
}

type fullDatabase struct{ *fakeCluster }

func (fullDatabase) SwapReservations(context.Context, string, int64, []byte) (int64, error) {
	return 0, store.ErrFull
}

func TestFullDatabaseGivesBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newStoreRig(t)
		r.db = fullDatabase{r.cluster}
		if c := r.serve(1).register(); c.Status != scsi.Busy {
			t.Errorf("got %v, % x", c.Status, c.Sense)
		}
	})
}

func TestFloodOfChangesIsPacedAndDelaysNoFencing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newStoreRig(t)
		record := compactRecord(maxRecordSize)
		var written atomic.Int64
		for range maxPendingSaves - 1 {
			r.Save(0, "flooded", record, 0, func(_ int64, err error) {
				if err == nil {
					written.Add(maxRecordSize)
				} else if !errors.Is(err, syscall.EAGAIN) {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		r.resetPace.charge(make([]byte, 4*recordRate), 1)
		const preemptions = 8 // beyond the slack
		for range preemptions {
			r.SaveChange(0, scsi.RecordChange{Unit: "flooded", Record: record, Aborts: true}, func(int64, error) {})
		}
		synctest.Wait()
		if r.cluster.waiting.Load() != preemptions {
			t.Error("PREEMPT AND ABORT waits before it is stored")
		}
		if got := written.Load(); got > recordRate/2 {
			t.Errorf("%d bytes were answered at once", got)
		}
		time.Sleep(2 * maxRecordDebt)
		if got, want := written.Load()/recordRate, int64(maxRecordDebt/time.Second); got != want {
			t.Errorf("the bytes of %d s were accepted, want %d s", got, want)
		}
		began := time.Now()
		must(t, r.saveAndWait(scsi.RecordChange{Unit: "flooded", Record: record}))
		if time.Since(began) > 0 {
			t.Error("the refused changes have used up the rate")
		}
	})
}
