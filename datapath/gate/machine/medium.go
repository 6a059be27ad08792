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
)

// medium remembers the medium errors of one copy.
type medium struct {
	errors  int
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

// mayFillLog estimates the longest bad-block log from above. It counts the pages of all legs, even failed ones, because
// a resync enters its source's unreadable sectors in the target's log.
func (m *Machine) mayFillLog() bool {
	entries := m.logged
	for _, g := range m.gates {
		if g != nil {
			entries += len(g.medium.pages)
		}
	}
	return entries > m.limits.BadBlocks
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

// isRepair reports whether a write looks like md's repair of a medium error. A host's write to the same sectors looks
// alike. So another covered leg must exist, where that write does wait for its bit and cannot be acknowledged before,
// and no bits may be on their way.
func (m *Machine) isRepair(g *gate, r *request) bool {
	if r.Op != Write || m.covered.Without(g.leg) == 0 {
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
