package scsi

import "sync/atomic"

// A shared unit has one task set on all its servers. A reset or CLEAR TASK SET reaches the other
// servers as PREEMPT AND ABORT does, in the unit's record: it stores a new mark there, and a server
// that finds a mark changed aborts its tasks. Later records keep the marks, so a server that misses
// the record itself still learns of the reset.

// ResetStore is a ReservationStore that also carries resets and CLEAR TASK SET to the other servers
// of a Shared unit. With any other store, those functions affect only the server that receives them.
type ResetStore interface {
	ReservationStore
	// SaveReset passes the unit's newest record to LogicalUnit.ReservationsChanged, unless this server
	// has applied it or does not serve the unit. It then replaces the record with the result of mark,
	// and passes that record to ReservationsChanged on all servers, including this server. If
	// another record is saved first, it may begin again. SaveReset is called on a lane and must not
	// block. mark may be called on any goroutine.
	//
	// done is called once, as that of Save is. A nil error means that every server has either
	// reported the record as applied, or can no longer execute the commands that it had.
	SaveReset(unit string, mark func(newest Saved) ([]byte, error), done func(error))
	// SaveChange replaces Save. If the record aborts tasks, it succeeds only when the servers that have
	// not applied the record can no longer execute their commands.
	SaveChange(lane int, change RecordChange, done func(revision int64, err error))
}

// RecordChange has the arguments of ReservationStore.Save, and says where the record comes from.
type RecordChange struct {
	Unit   string
	Record []byte
	After  int64
	// Source applies the record by itself. It may have been replaced by another unit of the same name.
	Source *LogicalUnit
	Aborts bool // the record is that of a PREEMPT AND ABORT
	// Registers is set if the record has a new registration. The store may then return ErrNoRegistrationSpace.
	Registers bool
	// Preempts is set if PREEMPT, PREEMPT AND ABORT or CLEAR has removed the registrations of other I_T nexuses.
	Preempts bool
	// Stored, if not nil, tells Source the record's revision. The store calls it on any goroutine, before done and
	// before it passes a later record to Source. Otherwise Source treats its own record as skipped.
	Stored func(revision int64)
}

// clearingMark identifies one reset or CLEAR TASK SET. The zero value stands for none.
type clearingMark struct {
	Server uint64 `json:"server"` // LogicalUnit.server of the unit that received it
	Serial uint64 `json:"serial"`
}

// clearingMarks identifies a unit's latest reset, CLEAR TASK SET and PREEMPT AND ABORT.
type clearingMarks struct {
	Reset clearingMark `json:"reset,omitzero"`
	Clear clearingMark `json:"clear,omitzero"`
	// SinceAbort is how many of the latest increments of PRGENERATION are known to have aborted no task.
	SinceAbort uint32 `json:"since_abort,omitempty"`
}

// isNews reports whether the mark stands for a function that the unit has yet to perform. An older
// release drops the marks when it saves a record, which is no reset.
func (m clearingMark) isNews(before clearingMark, lu *LogicalUnit) bool {
	return m != before && m != clearingMark{} && m.Server != lu.server
}

// markRecord returns the record that follows newest and announces a reset or CLEAR TASK SET.
func (lu *LogicalUnit) markRecord(store ReservationStore, newest Saved, reset bool) ([]byte, error) {
	next, err := restoreReservations(newest)
	if err != nil {
		return nil, err
	}
	mark := clearingMark{Server: lu.server, Serial: arrivalClock.Add(1)}
	if reset {
		next.marks.Reset = mark
	} else {
		next.marks.Clear = mark
	}
	return next.sharedRecord(&reservationEffects{}).encodeFor(store), nil
}

// clusterClearing is a task management function that clears the task sets of one or more units on
// all their servers.
type clusterClearing struct {
	nexus  *Nexus
	lane   int
	wait   *taskWaitGroup
	failed atomic.Bool // some server may still execute an old command
}

// beginClearing returns a clearing that calls done on the lane. The caller adds the units, and then
// calls wait.done.
func (t *Target) beginClearing(n *Nexus, lane int, done func(ManagementResponse)) *clusterClearing {
	x := &clusterClearing{nexus: n, lane: lane}
	x.wait = newTaskWaitGroup(func(here int) {
		response := FunctionComplete
		if x.failed.Load() {
			response = FunctionRejected
		}
		t.onLane(here, lane, func() { done(response) })
	})
	return x
}

// add resets the unit, or only clears its task set, here and on its other servers.
func (x *clusterClearing) add(lu *LogicalUnit, reset bool) {
	x.wait.pending.Add(1)
	if reset {
		lu.reset(x.nexus, x.lane, x.wait.done)
	} else {
		lu.clearTaskSet(x.nexus, x.lane, x.wait.done)
	}
	opts := &x.nexus.target.opts
	store, ok := opts.Reservations.Store.(ResetStore)
	if !ok || !lu.opts.Shared {
		return
	}
	x.wait.pending.Add(1)
	mark := func(newest Saved) ([]byte, error) { return lu.markRecord(store, newest, reset) }
	store.SaveReset(lu.storeName(), mark, func(err error) {
		if err != nil {
			x.failed.Store(true)
		}
		x.wait.done(offLane)
	})
}
