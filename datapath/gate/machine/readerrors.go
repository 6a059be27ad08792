package machine

import (
	"cmp"
	"slices"
)

const (
	// pageSize is the unit in which md reads again after an error. Only the failure of such a read adds an entry to a
	// bad-block log.
	pageSize = 4096
	// maxExtents bounds Status.Unreadable.
	maxExtents = 1024
	// maxFailedReads bounds Status.FailedReads.
	maxFailedReads = 256
	// sectorProbes is the number of probes that must succeed while a read keeps failing, before its sector is blamed.
	sectorProbes = 3
)

// readErrors remembers the medium errors of one copy.
type readErrors struct {
	count   int
	logged  int      // an estimate of the entries in its bad-block log, without pages
	sources Legs     // from which md may have recovered it
	reads   []Extent // the last reads that failed, the oldest first
	pages   []Extent // the small reads that failed, in order
}

func (e Extent) end() int64 { return e.Offset + e.Length }

func (e Extent) overlaps(o Extent) bool { return e.Offset < o.end() && o.Offset < e.end() }

// mediumError applies rule 2 to a read that met an unreadable sector.
func (m *Machine) mediumError(g *gate, tag Tag) {
	r := &g.requests[tag]
	g.readErrors.count++
	g.readErrors.reads = append(g.readErrors.reads[max(len(g.readErrors.reads)+1-maxFailedReads, 0):], r.extent())
	if r.Length <= pageSize {
		g.readErrors.addPage(r.extent())
		if m.mayFillLog() {
			r.stage = unreadable
			m.startDrop(g, TooManyBad)
			return
		}
	}
	m.answer(g, tag, MediumError)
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
			longest = max(longest, g.readErrors.logged)
			pages += len(g.readErrors.pages)
		}
	}
	return longest+pages > m.limits.BadBlocks
}

// passOnLog charges the unreadable sectors of a leg that leaves to the legs that were recovered from it.
func (m *Machine) passOnLog(source *gate) {
	for _, g := range m.gates {
		if g != nil && g.readErrors.sources.Has(source.leg) {
			g.readErrors.sources = g.readErrors.sources.Without(source.leg)
			g.readErrors.logged = max(g.readErrors.logged, source.readErrors.logged) + len(source.readErrors.pages)
		}
	}
}

func (d *readErrors) addPage(e Extent) {
	i, found := slices.BinarySearchFunc(d.pages, e, func(a, b Extent) int { return cmp.Compare(a.Offset, b.Offset) })
	if !found && len(d.pages) < maxExtents {
		d.pages = slices.Insert(d.pages, i, e)
	}
}

// rewritten takes note of a successful write: its sectors are readable.
func (d *readErrors) rewritten(e Extent) {
	d.pages = slices.DeleteFunc(d.pages, func(p Extent) bool { return e.Offset <= p.Offset && p.end() <= e.end() })
}
