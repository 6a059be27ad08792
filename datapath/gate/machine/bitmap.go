package machine

import "slices"

// bitmap follows md's writes to the bitmap of one copy.
type bitmap struct {
	dataSize, chunkSize, offset int64
	// durable has the bits that are on the disk, and that no unanswered write clears.
	durable []byte
	// pending has the unanswered writes of bits, in order of arrival.
	pending []bitsWrite
}

// bitsWrite is the part of a write that falls into the bitmap.
type bitsWrite struct {
	tag   Tag
	start int // an index into durable
	bits  []byte
}

func newBitmap(c Copy) bitmap {
	chunks := (c.DataSize + c.ChunkSize - 1) / c.ChunkSize
	b := bitmap{dataSize: c.DataSize, chunkSize: c.ChunkSize, offset: c.BitsOffset}
	b.durable = make([]byte, max((chunks+7)/8, int64(len(c.Bits))))
	copy(b.durable, c.Bits)
	return b
}

// SetChunkSize reports the chunk size in a bitmap header, before the Request that writes it. md changes the size when
// the array outgrows its bitmap, or when a copy joins that was formatted with another one. It then rewrites all bits.
func (m *Machine) SetChunkSize(l Leg, size int64) {
	if b := &m.gates[l].bitmap; size != b.chunkSize {
		b.chunkSize = size
		clear(b.durable)
	}
}

// received takes note of a write. The bits that it clears count as cleared at once, because it may reach the disk at
// any time.
func (b *bitmap) received(tag Tag, r Request) {
	start := max(r.Offset, b.offset)
	end := min(r.Offset+r.Length, b.offset+int64(len(b.durable)))
	if r.Op != Write || start >= end {
		return
	}
	w := bitsWrite{tag, int(start - b.offset), r.Data[start-r.Offset : end-r.Offset]}
	b.pending = append(b.pending, w)
	b.clear(w)
}

func (b *bitmap) clear(w bitsWrite) {
	for i, bits := range w.bits {
		b.durable[w.start+i] &= bits
	}
}

func (b *bitmap) index(tag Tag) int {
	return slices.IndexFunc(b.pending, func(w bitsWrite) bool { return w.tag == tag })
}

// mustWait reports whether an earlier write of the same bits is unanswered. Two of md's threads can write one page at
// once. If the older contents reached the disk last, they would erase a bit that counts as durable.
func (b *bitmap) mustWait(tag Tag) bool {
	i := b.index(tag)
	if i < 0 {
		return false
	}
	w := b.pending[i]
	return slices.ContainsFunc(b.pending[:i], func(earlier bitsWrite) bool {
		return earlier.start < w.start+len(w.bits) && w.start < earlier.start+len(earlier.bits)
	})
}

// stored takes note that a write has succeeded.
func (b *bitmap) stored(tag Tag) {
	i := b.index(tag)
	if i < 0 {
		return
	}
	copy(b.durable[b.pending[i].start:], b.pending[i].bits)
	b.pending = slices.Delete(b.pending, i, i+1)
	for _, later := range b.pending {
		b.clear(later)
	}
}

// covers reports whether the bits of all data in e are durable. Metadata has no bits.
func (b *bitmap) covers(e Extent) bool {
	for at := e.Offset; at < min(e.end(), b.dataSize); at += b.chunkSize - at%b.chunkSize {
		chunk := at / b.chunkSize
		if chunk/8 >= int64(len(b.durable)) || b.durable[chunk/8]&(1<<(chunk%8)) == 0 {
			return false
		}
	}
	return true
}

// lacksBit applies rule 4 to a write.
func (m *Machine) lacksBit(g *gate, r *request) bool {
	if m.marked || !m.covered.Has(g.leg) {
		return false
	}
	if r.Offset >= g.bitmap.dataSize { // metadata has no bit, even where a larger disk has room for data
		return false
	}
	for _, other := range m.gates {
		if other != nil && m.covered.Has(other.leg) && !other.bitmap.covers(r.extent()) {
			return true
		}
	}
	return false
}

// countBitWaits asks for the mark if a write has waited too long for its bit. The time does not count while a copy may
// be holding up a metadata write, because md sends no further bits until that write has ended.
func (m *Machine) countBitWaits() {
	if slices.ContainsFunc(m.gates[:], m.hasNoTagForBits) {
		m.mark.wanted = true
	}
	if slices.ContainsFunc(m.gates[:], m.hasSlowMetadata) || slices.ContainsFunc(m.gates[:], m.isFullAndSilent) {
		return
	}
	for _, g := range m.gates {
		if g == nil {
			continue
		}
		for _, tag := range g.queue {
			r := &g.requests[tag]
			if r.Op == Read || !m.lacksBit(g, r) {
				continue
			}
			r.bitWait++
			if r.bitWait > m.limits.BitWait {
				m.mark.wanted = true
			}
		}
	}
}

// hasNoTagForBits reports whether all of a leg's tags belong to writes that wait for a write of its own bitmap.
func (m *Machine) hasNoTagForBits(g *gate) bool {
	if g == nil || len(g.queue) < Depth {
		return false
	}
	return !slices.ContainsFunc(g.queue, func(tag Tag) bool {
		r := &g.requests[tag]
		return r.Op == Read || !m.lacksBit(g, r) || g.bitmap.covers(r.extent())
	})
}

// isFullAndSilent reports whether a metadata write could be waiting in the kernel for a slow copy to free a tag.
func (m *Machine) isFullAndSilent(g *gate) bool {
	return g != nil && g.heardAt < m.now && len(g.queue) < Depth &&
		!slices.ContainsFunc(g.requests[:Depth], func(r request) bool { return r.stage == free })
}

func (m *Machine) hasSlowMetadata(g *gate) bool {
	if g == nil {
		return false
	}
	for tag := range g.requests {
		r := &g.requests[tag]
		if r.Op == Write && r.Offset >= g.bitmap.dataSize && r.receivedAt < m.now {
			return true
		}
	}
	return false
}

func (m *Machine) askMark() {
	if m.mark.start(m.now) {
		m.emit(Output{Kind: Mark})
	}
}

// Marked takes the outcome of a Mark output. Once it is Recorded, no write of this term waits for a bit.
func (m *Machine) Marked(outcome Outcome) {
	m.finish(&m.mark, 0, outcome)
	m.marked = outcome == Recorded
}
