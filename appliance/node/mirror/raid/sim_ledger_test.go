package raid

import "slices"

// ledger knows what the hosts have been told, and checks the three guarantees of package gate.
//
// The only loss that it accepts is the destruction of every copy that the record names: of the disks, or of one sector
// on each of them. An administrator who chooses a copy that is not current has accepted the loss instead.
//
// A sector counts as destroyed until it has been rewritten and has left the stored bad-block logs. That is later than
// the acknowledgement, so the ledger only counts that known loss in the package comment. The same goes for a sector
// that counts as destroyed only because a start has dropped a working copy.
type ledger struct {
	sectors [maxSectors]sector
	writes  int // begun so far; a write's data is its number
	acks    int
	// named has the copies that the record names, or named last before a restore.
	named   []*disk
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
	destroyed    bool // on all named copies at once, and not rewritten since
	lost         bool // destroyed, and no write has been acknowledged since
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
		x.lost = false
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

// countKnownLoss runs when a term begins to serve.
func (w *world) countKnownLoss(t *term) {
	for s, x := range w.sectors {
		hides := func(r *rdev) bool {
			d := r.leg.disk
			return r.bad.has(s) && !d.rotten.has(s) && d.durable[s].value == x.acknowledged
		}
		if len(t.array.sources(s)) == 0 && !x.undefined && slices.ContainsFunc(t.array.members, hides) {
			w.count("KNOWN LOSS: a stale bad-block log hides a sector")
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
	was := w.named
	w.named = nil
	for _, name := range w.db.record.Current {
		d := w.disks[w.db.record.Copy(name).DiskID]
		d.givenUp = false
		w.named = append(w.named, d)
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
	everywhere, anywhere := ^set(0), set(0)
	for _, d := range w.named {
		if !d.destroyed {
			everywhere &= d.unreadable()
			anywhere |= d.unreadable()
		}
		if !d.destroyed && !d.durable[superPlace].super.InSync {
			w.failf("current copy %s could not be assembled", d)
		}
	}
	for s := range w.sectors {
		x := &w.sectors[s]
		if everywhere.has(s) && !x.destroyed {
			w.logf("sector %d is destroyed on every named copy", s)
		}
		x.destroyed = everywhere.has(s) || x.destroyed && anywhere.has(s)
		x.lost = x.lost || everywhere.has(s)
		w.checkSector(s, x)
	}
}

func (w *world) checkSector(s int, x *sector) {
	t := w.db.holder
	mayBeRead := t != nil && !t.dead && t.serving && !t.writing.has(s) && !x.undefined
	// A copy can become current while the write that heals a destroyed sector has reached only the others.
	unhealed := x.destroyed || x.lost && x.latest > x.acknowledged
	var first *disk
	for _, d := range w.named {
		value := d.durable[s].value
		switch {
		case d.destroyed || d.rotten.has(s) || unhealed && d.unreadable().has(s):
		case !w.allows(*x, value):
			w.failf("current copy %s has %d in sector %d, although %d was acknowledged", d, value, s, x.acknowledged)
		case x.readIn != 0 && value != x.read:
			w.failf("current copy %s has %d in sector %d, although %d was read", d, value, s, x.read)
		case first == nil:
			first = d
		case mayBeRead && value != first.durable[s].value:
			w.failf("current copies %s and %s differ in sector %d, which a host may read", first, d, s)
		}
	}
}

// rottenAndDirty returns those of the given sectors that a disk cannot read, and that its bitmap marks.
func (d *disk) rottenAndDirty(among set) (sectors set) {
	for s := range maxSectors {
		if (among & d.rotten).has(s) && set(d.cached[bitsPlace].value).has(s/chunkSectors) {
			sectors |= 1 << s
		}
	}
	return sectors
}

// checkKeptCopy runs when a start gives up a working copy. The resync must not replace its good sectors with bad ones.
func (w *world) checkKeptCopy(t *term, dropped *disk) {
	if w.db.holder != t || len(w.db.record.Current) != 1 {
		return
	}
	dropped.givenUp = true
	kept := w.named[0]
	if bad := kept.rottenAndDirty(t.rottenThen[kept]); bad != 0 && dropped.rottenAndDirty(dropped.rotten) == 0 {
		w.failf("%s keeps %s with the unreadable sectors %08b, and drops %s", t, kept, bad, dropped)
	}
}

// countOverwritten runs when a resync cannot read a sector, and is about to destroy it on its targets.
func (w *world) countOverwritten(targets []*rdev, s int) {
	x := w.sectors[s]
	for _, r := range targets {
		d := r.leg.disk
		if d.givenUp && !x.undefined && !d.unreadable().has(s) && d.durable[s].value >= x.acknowledged {
			w.count("KNOWN LOSS: a resync destroys a sector that only a copy dropped at a start could read")
		}
	}
}

// checkSource runs when a resync is about to make a copy incomplete. That may have been the last usable one.
func (w *world) checkSource(t *term, target *simLeg) {
	for _, r := range t.array.members {
		if target.orphaned || t.gates.Failed(r.leg.copy.Node) {
			w.failf("%s resyncs %s from %s, which has failed", t, target.disk, r.leg.disk)
		}
	}
}
