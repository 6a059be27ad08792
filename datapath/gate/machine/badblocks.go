package machine

import (
	"slices"

	"lunar/datapath/layout"
)

const (
	// maxEntry is the longest range that one entry of a bad-block log stands for.
	maxEntry = 256 << 10
	// maxRanges bounds the sets of a badBlocks, which can grow with each medium error of a term.
	maxRanges = 1 << 14
)

// badBlocks applies rule 16 to one copy. The gate stores the copy's bad-block log in md's place.
type badBlocks struct {
	offset  int64         // of the log, which is the end of the leg
	listed  layout.Ranges // md's last version of the log
	healed  layout.Ranges // written while the leg was covered, and not found unreadable since
	failed  layout.Ranges // whose read has failed here, and which no leg has read nor md written here since
	pages   layout.Ranges // the part of failed that md has read by itself, as it does before it gives a sector up
	sent    layout.Ranges // the log that is on the disk, or on its way there
	changed bool          // listed or healed, since sent was derived from them
	waiting []Tag         // the writes in stage logging
}

func (e Extent) ranges() layout.Ranges { return layout.Span(e.Offset, e.end()) }

func (e Extent) touches(set layout.Ranges) bool {
	if len(set) == 0 {
		return false
	}
	has, changesAt := set.At(e.Offset)
	return has || changesAt < e.end()
}

func setOf(extents []Extent) (set layout.Ranges) {
	for _, e := range extents {
		set = append(set, layout.Range{Off: e.Offset, Len: e.Length})
	}
	return set.Union(nil)
}

// SetLog reports md's version of a copy's bad-block log, before the Request that writes it. A superblock that says that
// there is no log counts as an empty one: md leaves the old entries on the disk, and can revive them by writing the
// superblock first when it next needs the log.
func (m *Machine) SetLog(l Leg, entries []Extent) {
	b := &m.gates[l].badBlocks
	b.listed = setOf(entries)
	b.changed = true
}

// Log returns the ranges to write for a StoreLog output.
func (m *Machine) Log(l Leg) (entries []Extent) {
	for _, r := range m.gates[l].badBlocks.sent {
		entries = append(entries, Extent{r.Off, r.Len})
	}
	return entries
}

// received takes note of a write, and cuts the log off it.
func (b *badBlocks) received(r *request) {
	r.Length = min(r.Length, b.offset-r.Offset)
	e := r.extent()
	r.overBad = e.touches(b.listed) || e.touches(b.failed)
	if r.overBad {
		b.forgetFailures(e.ranges())
	}
}

func (b *badBlocks) forgetFailures(set layout.Ranges) {
	b.failed = b.failed.Subtract(set)
	b.pages = b.pages.Subtract(set)
}

// readFailed takes note of a read that fails, even because the copy has been dropped.
func (m *Machine) readFailed(g *gate, r *request) {
	b, e := &g.badBlocks, r.extent()
	writes := func(w request) bool { return w.Op == Write && w.extent().overlaps(e) }
	// md logs a sector only after a read during which it holds all writes.
	if r.overtaken || e.Offset >= g.bitmap.dataSize || slices.ContainsFunc(g.requests[:Depth], writes) {
		return
	}
	b.failed = b.failed.Union(e.ranges())
	if e.Length <= pageSize {
		b.pages = b.pages.Union(e.ranges())
		b.healed = b.healed.Subtract(e.ranges())
	}
	m.boundRanges(g)
}

// readSucceeded takes note that a resync may have data for e. That is not so for a page whose read has failed on the
// same leg: a host can be lucky with a marginal sector, while the resync goes on to the other legs.
func (m *Machine) readSucceeded(from *gate, e Extent) {
	for _, g := range m.gates {
		if g != nil && e.touches(g.badBlocks.failed) {
			g.badBlocks.forgetFailures(e.ranges().Subtract(from.badBlocks.pages))
		}
	}
}

func (m *Machine) boundRanges(g *gate) {
	if b := &g.badBlocks; len(b.failed)+len(b.pages)+len(b.healed) > maxRanges {
		m.end(g.leg, TooManyBad)
	}
}

// mayBeGarbage reports whether a write could be that of a resync which has found no copy to read from. md then writes
// whatever is in its buffer, to all legs but the one that it tried first. A host's write arrives at that leg too.
func (m *Machine) mayBeGarbage(g *gate, r *request) bool {
	return r.overBad && m.covered.Has(g.leg) && slices.ContainsFunc(m.gates[:], func(other *gate) bool {
		return other != nil && other != g && r.extent().touches(other.badBlocks.failed)
	})
}

// refuseGarbage ends the term if such a write stays alone, because md waits for its answer. md has logged the sectors
// by then, so the next term's resync skips them. The wait leaves time to drop a leg that holds up a host's write.
func (m *Machine) refuseGarbage(g *gate) {
	for _, tag := range g.queue {
		if r := &g.requests[tag]; m.now-r.receivedAt > 2*m.limits.Timeout && m.mayBeGarbage(g, r) {
			m.end(g.leg, SectorLost)
		}
	}
}

// written answers a write that is durable, once the stored log no longer hides it. Only a covered leg is sure to get no
// garbage. Rule 11 has the log of another leg stored before its copy becomes current.
func (m *Machine) written(g *gate, tag Tag) {
	b, r := &g.badBlocks, &g.requests[tag]
	if r.overBad && m.covered.Has(g.leg) {
		g.heal(r.extent())
		m.boundRanges(g)
	}
	if !b.changed && g.requests[LogTag].stage == free {
		m.answer(g, tag, OK)
		return
	}
	r.stage = logging
	b.waiting = append(b.waiting, tag)
}

func (g *gate) heal(e Extent) {
	g.badBlocks.healed = g.badBlocks.healed.Union(e.ranges())
	g.badBlocks.changed = true
	for tag := range g.requests {
		if r := &g.requests[tag]; r.Op == Read && r.extent().overlaps(e) {
			r.overtaken = true
		}
	}
}

// storeLog brings the stored log up to date, and then answers the writes that wait for that. Without such a write it
// does nothing, so the log outlasts the write of a superblock that gives it up.
func (m *Machine) storeLog(g *gate) {
	b := &g.badBlocks
	if len(b.waiting) == 0 || g.requests[LogTag].stage != free {
		return
	}
	b.changed = false
	if wanted := b.wanted(m.limits.BadBlocks); !slices.Equal(wanted, b.sent) {
		b.sent = wanted
		g.requests[LogTag] = request{Request: Request{Op: Write, Offset: b.offset}, receivedAt: m.now}
		m.forward(g, LogTag)
		return
	}
	for _, tag := range b.waiting {
		m.answer(g, tag, OK)
	}
	b.waiting = b.waiting[:0]
}

// wanted returns md's log without the healed ranges. If that needs too many entries, md cannot split its own either.
func (b *badBlocks) wanted(capacity int) layout.Ranges {
	rest := b.listed.Subtract(b.healed)
	for _, r := range rest {
		capacity -= int((r.Len + maxEntry - 1) / maxEntry)
	}
	if capacity < 0 {
		return b.listed
	}
	return rest
}
