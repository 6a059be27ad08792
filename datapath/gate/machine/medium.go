package machine

import (
	"cmp"
	"slices"
)

const (
	// pageSize is the unit in which md reads again after an error. Only the failure of such a read adds an entry to a
	// bad-block log.
	pageSize = 4096
	// maxExtents bounds each list of a leg's medium errors.
	maxExtents = 1024
	// maxFailedReads bounds Status.FailedReads.
	maxFailedReads = 256
	// sectorProbes is the number of probes that must succeed while a read keeps failing, before its sector is blamed.
	sectorProbes = 3
)

// medium remembers the medium errors of one copy.
type medium struct {
	errors  int
	logged  int      // an estimate of the entries in its bad-block log, without pages
	sources Legs     // from which md may have recovered it
	reads   []Extent // the last reads that failed, the oldest first
	pages   []Extent // the small reads that failed, in order
	repairs []repair // the oldest first
}

// repair is a range whose read failed, and which md may therefore rewrite without a bit.
type repair struct {
	Extent
	until int
}

func (e Extent) end() int64 { return e.Offset + e.Length }

func (e Extent) overlaps(o Extent) bool { return e.Offset < o.end() && o.Offset < e.end() }

// mediumError applies rule 2 to a read that met an unreadable sector.
func (m *Machine) mediumError(g *gate, tag Tag) {
	r := &g.requests[tag]
	g.medium.errors++
	g.medium.reads = append(g.medium.reads[max(len(g.medium.reads)+1-maxFailedReads, 0):], r.extent())
	if r.Length <= pageSize {
		g.medium.addPage(r.extent())
		if m.mayFillLog() {
			r.stage = unreadable
			m.startDrop(g, TooManyBad)
			return
		}
	}
	m.passMediumError(g, tag)
}

// blamesSector reports whether a failed read counts as a medium error, whatever its result. Some disks report a bad
// sector like any other failure. On the last copy, one such sector would otherwise end every term that reads it.
func (g *gate) blamesSector(tag Tag) bool {
	r := &g.requests[tag]
	return g.state == Retrying && tag != ProbeTag && r.Op == Read && r.probes >= sectorProbes
}

func (g *gate) countProbe() {
	for tag := range g.requests {
		if r := &g.requests[tag]; r.repeated {
			r.probes++
		}
	}
}

// giveUpRead renews the gate's patience unless a write fails too, because the failures of many sectors can overlap.
func (m *Machine) giveUpRead(g *gate, tag Tag) {
	if !slices.ContainsFunc(g.requests[:], func(r request) bool { return r.repeated && r.Op != Read }) {
		g.failedFor = 0
	}
	m.mediumError(g, tag)
}

// mayFillLog estimates the longest bad-block log from above. It counts the pages of all legs, even failed ones, because
// a resync enters its source's unreadable sectors in the target's log.
func (m *Machine) mayFillLog() bool {
	longest, pages := 0, 0
	for _, g := range m.gates {
		if g != nil {
			longest = max(longest, g.medium.logged)
			pages += len(g.medium.pages)
		}
	}
	return longest+pages > m.limits.BadBlocks
}

// passOnLog charges the unreadable sectors of a leg that leaves to the legs that were recovered from it.
func (m *Machine) passOnLog(source *gate) {
	for _, g := range m.gates {
		if g != nil && g.medium.sources.Has(source.leg) {
			g.medium.sources = g.medium.sources.Without(source.leg)
			g.medium.logged = max(g.medium.logged, source.medium.logged) + len(source.medium.pages)
		}
	}
}

func (m *Machine) passMediumError(g *gate, tag Tag) {
	g.medium.addRepair(repair{g.requests[tag].extent(), m.now + m.limits.Repair})
	m.answer(g, tag, MediumError)
}

func (d *medium) addPage(e Extent) {
	i, found := slices.BinarySearchFunc(d.pages, e, func(a, b Extent) int { return cmp.Compare(a.Offset, b.Offset) })
	if !found && len(d.pages) < maxExtents {
		d.pages = slices.Insert(d.pages, i, e)
	}
}

func (d *medium) addRepair(r repair) {
	if len(d.repairs) == maxExtents {
		d.repairs = slices.Delete(d.repairs, 0, 1)
	}
	d.repairs = append(d.repairs, r)
}

// rewritten takes note of a successful write: its sectors are readable, and need no repair any more.
func (d *medium) rewritten(e Extent) {
	d.pages = slices.DeleteFunc(d.pages, func(p Extent) bool { return e.Offset <= p.Offset && p.end() <= e.end() })
	for {
		i := slices.IndexFunc(d.repairs, func(r repair) bool { return r.overlaps(e) })
		if i < 0 {
			return
		}
		r := d.repairs[i]
		d.repairs = slices.Delete(d.repairs, i, i+1)
		if r.Offset < e.Offset {
			d.addRepair(repair{Extent{r.Offset, e.Offset - r.Offset}, r.until})
		}
		if e.end() < r.end() {
			d.addRepair(repair{Extent{e.end(), r.end() - e.end()}, r.until})
		}
	}
}

// isRepair reports whether a write looks like md's repair of a medium error, for which no bit will come. A host's write
// to the same sectors looks alike, so this only hastens the mark. Forwarding it unmarked could leave the copies
// different after a crash, with no bit to show it.
func (m *Machine) isRepair(g *gate, r *request) bool {
	if r.Op != Write {
		return false
	}
	for at := r.Offset; at < r.extent().end(); {
		i := slices.IndexFunc(g.medium.repairs, func(p repair) bool {
			return m.now <= p.until && p.overlaps(Extent{at, 1})
		})
		if i < 0 {
			return false
		}
		at = g.medium.repairs[i].end()
	}
	return !slices.ContainsFunc(m.gates[:], func(g *gate) bool { return g != nil && len(g.bitmap.pending) > 0 })
}
