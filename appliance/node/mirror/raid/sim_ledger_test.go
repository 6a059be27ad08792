package raid

import "slices"

// ledger knows what the hosts have been told, and checks the three guarantees of package gate.
//
// The only loss that it accepts is the destruction of every copy that the record names: of the disks, or of one sector
// on each of them. An administrator who chooses a copy that is not current has accepted the loss instead.
//
// A destroyed sector stays lost until a later write has been acknowledged, since no other write promises anything. Only
// the disks can destroy it: an entry in a bad-block log is no excuse, and neither is the drop of a copy that works.
type ledger struct {
	sectors [maxSectors]sector
	writes  int // begun so far; a write's data is its number
	acks    int
	// named has the current copies and then the followers that the record names, or named last before a restore.
	named   []*disk
	current []*disk
	changed bool // since the last check

	// abandoned means that the volume goes on from a copy without all writes. The next acknowledgement settles which.
	abandoned  bool
	firstWrite int // after that; the data of earlier writes must not return
	firstTerm  int
}

type sector struct {
	acknowledged int
	undefined    bool // discarded, or never written since a grow
	unsettled    bool // see ledger.abandoned
	lost         bool // it was destroyed on all named copies at once
	rottedAt     int  // the last write that had begun when it last rotted on a disk
	latest       int  // the last write or discard that has begun
	discarded    int
	read         int // with no write in flight or begun since
	readIn       int // the term of that read, or 0
}

func (l *ledger) allows(s sector, value int) bool {
	return s.unsettled || s.undefined || value == s.acknowledged || value > max(s.acknowledged, l.firstWrite)
}

func (w *world) beginWrite(t *term, s int) int {
	w.writes++
	w.sectors[s].latest = w.writes
	if t.number >= w.sectors[s].readIn { // the writes of an earlier term must not arrive
		w.sectors[s].readIn = 0
	}
	return w.writes
}

func (w *world) beginDiscard(s int) {
	w.sectors[s].undefined = true
	w.sectors[s].discarded = w.writes
}

func (w *world) acknowledge(t *term, s, value int) {
	w.logf("%s acknowledges %d", t, value)
	if t.number < w.firstTerm {
		return
	}
	if w.abandoned {
		w.settle()
	}
	w.acks++
	w.changed = true
	if x := &w.sectors[s]; value >= x.acknowledged {
		x.acknowledged = value
		x.lost = x.lost && value <= x.rottedAt
		x.undefined = x.undefined && value < x.discarded
	}
}

func (w *world) abandon() {
	w.abandoned = true
	w.firstWrite = w.writes
	w.firstTerm = w.termCount + 1
	w.forgetReads()
	for s := range w.sectors {
		w.sectors[s].unsettled = true
	}
}

// settle takes the contents of the named copies for the acknowledged ones.
func (w *world) settle() {
	w.abandoned = false
	for s := range w.sectors {
		x := &w.sectors[s]
		x.unsettled = false
		x.acknowledged = w.writes
		for _, d := range w.named {
			value := d.durable[s].value
			x.acknowledged = min(x.acknowledged, value)
			overwritten := value > w.firstWrite // by a write that has not been acknowledged
			x.undefined = x.undefined || value < 0 || overwritten || d.unreadable().has(s)
		}
	}
}

func (w *world) forgetReads() {
	for s := range w.sectors {
		w.sectors[s].readIn = 0
	}
}

func (w *world) noteRecord() {
	w.changed = true
	if len(w.db.record.Current) == 0 {
		w.forgetReads()
		return
	}
	was, wasCurrent := w.named, w.current
	w.current = nil
	for _, name := range w.db.record.Current {
		w.current = append(w.current, w.disks[w.db.record.Copy(name).DiskID])
	}
	w.named = slices.Clone(w.current)
	for _, c := range w.db.record.Copies {
		if c.Follower {
			w.named = append(w.named, w.disks[c.DiskID])
		}
	}
	if w.db.key == 0 && !slices.Contains(wasCurrent, w.current[0]) { // a chosen follower may lack what was read
		w.forgetReads()
	}
	if w.db.key != 0 || len(was) == 0 || slices.Contains(was, w.named[0]) {
		return
	}
	if w.chosen == w.named[0] || !slices.ContainsFunc(was, func(d *disk) bool { return !d.destroyed }) {
		w.count("accepted loss")
		w.abandon()
	}
}

func (w *world) checkRead(t *term, s, value int, before sector, undisturbed bool) {
	x := &w.sectors[s]
	if t.number < w.firstTerm || x.undefined || before.undefined || x.discarded != before.discarded {
		return
	}
	if !w.allows(before, value) {
		w.failf("%s reads %d from sector %d, although %d was acknowledged", t, value, s, before.acknowledged)
	}
	if undisturbed && x.latest == before.latest {
		x.readIn = t.number
		x.read = value
		w.changed = true
	}
}

func (d *disk) unreadable() set { return d.rotten | d.durable.logged() }

// check runs after every event that has changed a disk, the record or the ledger.
func (w *world) check() {
	w.changed = false
	everywhere, onCurrent := ^set(0), ^set(0)
	for i, d := range w.named {
		if d.destroyed {
			continue
		}
		everywhere &= d.rotten
		if i < len(w.current) {
			onCurrent &= d.unreadable()
		}
		if !d.durable[superPlace].super.InSync {
			w.failf("named copy %s could not be assembled", d)
		}
	}
	for s := range w.sectors {
		x := &w.sectors[s]
		if everywhere.has(s) && !x.lost {
			w.logf("sector %d is destroyed on every named copy", s)
			x.lost = true
		}
		if onCurrent.has(s) { // a follower may lack a write that was read, but never acknowledged
			x.readIn = 0
		}
		w.checkSector(s, x)
	}
}

func (w *world) checkSector(s int, x *sector) {
	t := w.db.holder
	mayBeRead := t != nil && !t.dead && t.serving && !t.writing.has(s) && !x.undefined
	var first *disk
	for i, d := range w.named {
		value, hidden := d.durable[s].value, d.durable.logged().has(s)
		switch {
		case d.destroyed || d.rotten.has(s) || hidden && (x.lost || x.undefined || x.unsettled):
		case hidden:
			w.failf("the log of named copy %s hides sector %d, although %d was acknowledged", d, s, x.acknowledged)
		case !w.allows(*x, value):
			w.failf("named copy %s has %d in sector %d, although %d was acknowledged", d, value, s, x.acknowledged)
		case i >= len(w.current):
		case x.readIn != 0 && value != x.read:
			w.failf("current copy %s has %d in sector %d, although %d was read", d, value, s, x.read)
		case first == nil:
			first = d
		case mayBeRead && value != first.durable[s].value:
			w.failf("current copies %s and %s differ in sector %d, which a host may read", first, d, s)
		}
	}
}

// checkDropped runs when a start drops a copy that has a gate. Otherwise a coordinator could make its own excuses.
func (w *world) checkDropped(t *term, l *simLeg) {
	if w.db.holder != t || !l.usable || t.gates.Failed(l.copy.ID()) {
		return
	}
	if w.current[0].cached[superPlace].super.Size >= w.db.record.Size { // else an administrator has chosen an old copy
		w.failf("%s drops %s, which works", t, l.disk)
	}
}

// checkSource runs when a resync is about to make a copy incomplete. That may have been the last usable one.
func (w *world) checkSource(t *term, target *simLeg) {
	for _, r := range t.array.members {
		if target.orphaned || t.gates.Failed(r.leg.copy.ID()) {
			w.failf("%s resyncs %s from %s, which has failed", t, target.disk, r.leg.disk)
		}
	}
}
