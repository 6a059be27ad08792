package export

import (
	"context"
	"encoding/hex"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/internal/eventually"
	"lunar/iscsi/scsi"
)

const (
	rigTarget   = "iqn.2026-01.io.lunar:t"
	rigRevision = 5 // of each unit's record at the start
)

// recordAt returns a record with the given JSON fields that follows the revision before it.
func recordAt(revision int64, fields string) scsi.Saved {
	return scsi.Saved{Record: fmt.Appendf(nil, `{"version":2,"after":%d,%s}`, revision-1, fields), Revision: revision}
}

// fakeCluster is the database and the other nodes. One of those is lost, so aborts wait until their context ends.
type fakeCluster struct {
	recordDatabase
	stored   map[string]scsi.Saved
	lease    elections.AckLease
	calls    atomic.Int32
	failures atomic.Int32 // of the next publications
	waiting  atomic.Int32

	mu   sync.Mutex // guards acks
	acks map[string]elections.Acknowledgement
}

func (c *fakeCluster) LoadReservations(_ context.Context, naa string) (records.Reservations, error) {
	c.calls.Add(1)
	return records.Reservations{Blob: c.stored[naa].Record, Revision: c.stored[naa].Revision}, nil
}

func (c *fakeCluster) ReservationRevisions(context.Context) (map[string]int64, error) {
	c.calls.Add(1)
	all := map[string]int64{}
	for naa, saved := range c.stored {
		all[naa] = saved.Revision
	}
	return all, nil
}

func (c *fakeCluster) ReadReservations(_ context.Context, naas []string, fn func(string, records.Reservations)) error {
	c.calls.Add(1)
	for _, naa := range naas {
		fn(naa, records.Reservations{Blob: c.stored[naa].Record, Revision: c.stored[naa].Revision})
	}
	return nil
}

func (*fakeCluster) SwapReservations(_ context.Context, _ string, old int64, _ []byte) (int64, error) {
	return old + 1, nil
}

func (c *fakeCluster) publish(change func()) error {
	c.calls.Add(1)
	if c.failures.Add(-1) >= 0 {
		return store.ErrUnavailable
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	return nil
}

func (c *fakeCluster) acknowledge(_ context.Context, acks ...elections.Acknowledgement) (elections.AckLease, error) {
	return c.lease, c.publish(func() {
		for _, ack := range acks {
			c.acks[ack.NAA] = ack
		}
	})
}

func (c *fakeCluster) leave(_ context.Context, naa string) error {
	return c.publish(func() { delete(c.acks, naa) })
}

func (c *fakeCluster) bind(context.Context) (elections.AckLease, error) { return c.lease, nil }

func (*fakeCluster) count() int                                        { return 1 }
func (*fakeCluster) inContact() bool                                   { return true }
func (*fakeCluster) incarnation() sessionIncarnation                   { return sessionIncarnation{} }
func (*fakeCluster) awaitApplied(context.Context, string, int64) error { return nil }

func (c *fakeCluster) awaitPreemption(ctx context.Context, _ string, _ int64) error {
	c.waiting.Add(1)
	defer c.waiting.Add(-1)
	<-ctx.Done()
	return ctx.Err()
}

func (c *fakeCluster) awaitReset(ctx context.Context, naa string, revision int64) error {
	return c.awaitPreemption(ctx, naa, revision)
}

// stalledBackend keeps the completion of a write.
type stalledBackend struct {
	sizeOnlyBackend
	done func(error)
}

func (b *stalledBackend) Write(_ int, _ []byte, _ int64, _ bool, done func(error)) { b.done = done }

// storeRig is a table's reservationStore in a fakeCluster.
type storeRig struct {
	*reservationStore
	t       *testing.T
	cluster *fakeCluster
}

type rigUnit struct {
	*Unit
	disk   *stalledBackend
	target *scsi.Target
}

func newStoreRig(t *testing.T) *storeRig {
	tbl := NewTable(TableDeps{
		Log: slog.New(slog.DiscardHandler), Shutdown: operation.NewShutdown(),
		Membership: &lease.Manager{}, Volumes: &volumes.Table{},
	})
	t.Cleanup(tbl.Close)
	c := &fakeCluster{stored: map[string]scsi.Saved{}, acks: map[string]elections.Acknowledgement{}}
	tbl.reservations.db, tbl.reservations.nodes = c, c
	return &storeRig{tbl.reservations, t, c}
}

// serve maps the unit with that number.
func (r *storeRig) serve(number int) *rigUnit {
	naa, disk := fmt.Appendf(nil, "\x30%07d", number), &stalledBackend{}
	name := hex.EncodeToString(naa)
	lu, err := scsi.NewLogicalUnit(disk, scsi.UnitOptions{NAA: naa, Serial: "1", Predecessors: r.tbl.lineage.predecessors(name)})
	must(r.t, err)
	u := &rigUnit{Unit: &Unit{lu: lu, naa: name}, disk: disk}
	u.target = scsi.NewTarget(rigTarget, scsi.TargetOptions{Reservations: scsi.ReservationOptions{Store: r}})
	r.tbl.addUnit(unitKey{path: u.naa}, u.Unit)
	r.cluster.stored[u.naa] = recordAt(rigRevision, `"generation":0`)
	must(r.t, u.target.Map(0, lu))
	return u
}

func (r *storeRig) withdraw(u *rigUnit) { r.withdrawClosing(u, func() error { return nil }) }

func (r *storeRig) withdrawClosing(u *rigUnit, closeImage func() error) {
	must(r.t, u.target.Unmap(0))
	must(r.t, r.retire(u.Unit, closeImage))
}

// write returns a write that stays with the unit's disk.
func (r *storeRig) write(u *rigUnit) (c *scsi.Command) {
	nexus := u.target.NewNexus("host", 1)
	for range 2 { // the first gets a unit attention
		c = &scsi.Command{CDB: [16]byte{0x2A, 8: 1}, Nexus: nexus, Expected: 512, Data: make([]byte, 512)}
		c.Done = func(*scsi.Command) {}
		u.target.Decode(c)
		u.target.Execute(c)
	}
	return c
}

// published returns the unit's acknowledgement once all changes are published.
func (r *storeRig) published(u *rigUnit) (ack elections.Acknowledgement, there bool) {
	r.t.Helper()
	eventually.True(r.t, "all is published", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.unpublished) == 0
	})
	r.cluster.mu.Lock()
	defer r.cluster.mu.Unlock()
	ack, there = r.cluster.acks[u.naa]
	return ack, there
}

func (r *storeRig) expect(u *rigUnit, applied, settled int64) {
	r.t.Helper()
	if ack, _ := r.published(u); ack.Applied != applied || ack.Settled != settled {
		r.t.Errorf("acknowledged %+v, want applied %d and settled %d", ack, applied, settled)
	}
}

func (r *storeRig) expectLeft(u *rigUnit) {
	r.t.Helper()
	if ack, there := r.published(u); there {
		r.t.Errorf("the other nodes still see %+v", ack)
	}
}
