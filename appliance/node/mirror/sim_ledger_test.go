package mirror

import (
	"math/bits"

	"lunar/datapath/drbd"
)

// firstWrite stands for the file system, which a new copy lacks.
const firstWrite writeSet = 1

// writeLedger knows what hosts have been told.
type writeLedger struct {
	used        writeSet
	owed        writeSet // acknowledged
	excused     [len(windows)]writeSet
	sinceRecord writeSet // what failedWhileOnlyCurrent has excused since the record was last written
	lastMount   *simDaemon
	lastTerm    int64    // of lastMount
	forcedAt    int64    // the revision of the last `volume mirror use`
	keptAlone   *simDisk // by the last removal
	failure     error
}

// newWrite returns an unused bit, or 0.
func (w *simWorld) newWrite() writeSet {
	if ^w.used == 0 {
		w.mergeWrites()
	}
	if ^w.used == 0 {
		return 0
	}
	write := writeSet(1) << bits.TrailingZeros64(uint64(^w.used))
	w.used |= write
	return write
}

// mergeWrites frees bits: of the finished writes that are in the same sets, one stands for all.
func (w *simWorld) mergeWrites() {
	sets := []*writeSet{&w.owed, &w.sinceRecord}
	for i := range w.excused {
		sets = append(sets, &w.excused[i])
	}
	for _, d := range w.disks {
		sets = append(sets, &d.data, &d.cached, &d.lost)
	}
	var kept writeSet
	for _, n := range w.nodes {
		sets = append(sets, &n.unannounced, &n.kernel.peerLacked)
		for _, r := range n.kernel.requests {
			kept |= r.write
		}
		for _, p := range n.kernel.inbox {
			kept |= p.write
		}
	}
	for rest := ^kept; rest != 0; {
		first := rest & -rest
		kept |= first
		alike := rest
		for _, set := range sets {
			if *set&first != 0 {
				alike &= *set
			} else {
				alike &^= *set
			}
		}
		rest &^= alike
	}
	w.used = kept
	for _, set := range sets {
		*set &= kept
	}
}

// unexcused returns the writes that no window excuses.
func (w *simWorld) unexcused(writes writeSet) writeSet {
	for i, why := range windows {
		if excused := w.excused[i]; writes&excused != 0 {
			w.tally["excused: "+string(why)]++
			w.owed &^= writes & excused
			writes &^= excused
		}
	}
	return writes
}

// requireWrites fails if one of the missing writes was acknowledged.
func (w *simWorld) requireWrites(missing writeSet, problem string, n *simNode) {
	if missing&w.owed == 0 {
		return
	}
	if lost := w.unexcused(missing & w.owed); lost != 0 {
		w.fail("the writes %#x were acknowledged, but %s node %s", lost, problem, n.name)
	}
}

func (w *simWorld) requireEqual(a, b *simDisk) {
	if different := w.unexcused(a.data ^ b.data); different != 0 {
		w.fail("the copies differ in the writes %#x", different)
	}
}

// checkReads checks the node that has mounted last. Leases keep its predecessors from reading.
func (w *simWorld) checkReads() {
	d := w.lastMount
	if d == nil || d.node.daemon != d || !d.mounted {
		return
	}
	k := &d.node.kernel
	disk := k.readable()
	switch {
	case disk == nil || w.owed&^disk.data == 0:
	case k.disk == nil && !w.db.record.IsCurrent(k.target.node.name): // see sim_excuses_test.go
		if !d.readStale {
			w.tally["excused: stale reads"]++
		}
		d.readStale = true
	default:
		w.requireWrites(^disk.data, "they are not served by", d.node)
	}
}

// complete ends a write. The host is told if the process that has issued the write still lives, even if its term is
// over: no lease can stop a write that is under way.
func (w *simWorld) complete(r request) {
	d := r.issuer
	n := d.node
	if n.daemon != d {
		return
	}
	if !r.stored && !r.mirrored { // the file system shuts down
		d.leaving = true
		return
	}
	w.trace("%s: acknowledges %#x", n.name, r.write)
	d.served = true
	if d.term < w.forcedAt {
		return
	}
	w.owed |= r.write
	w.excuseWrite(&n.kernel, r)
	if last := w.lastMount; last != nil && last != d && last.node.kernel.Disk == drbd.UpToDate && last.mounted {
		w.requireWrites(r.write&^last.node.kernel.disk.data, "by a second primary beside", last.node)
	}
}

// acceptLoss forgets the writes that the chosen copy lacks.
func (w *simWorld) acceptLoss(node string) {
	d := w.diskOf(node)
	w.owed &= d.data &^ d.cached
	w.forcedAt = w.db.revision
	w.splitBrain = false
	w.unfinished = w.node(node)
	w.tally["forced copies"]++
}

func (w *simWorld) noteUse(n *simNode, err error) {
	if err == nil && w.unfinished == n {
		w.unfinished = nil
	}
}

func (w *simWorld) notePromotion(d *simDaemon, err error) {
	if err == nil && d.term > w.lastTerm && d.term > w.forcedAt {
		w.lastMount = d
		w.lastTerm = d.term
		w.tally["mounts"]++
	}
}

func (w *simWorld) noteDiscard(k *simKernel) {
	w.tally["discarded copies"]++
	if w.db.record.IsCurrent(k.node.name) && k.target.disk != nil {
		w.requireWrites(k.disk.data&^k.target.disk.data, "they are discarded with the current copy on", k.node)
	}
}
