package chain

import (
	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Holding is the space that was saved between a point and the next. Deleting the oldest point frees all of it. Of another
// point's space, the next older point keeps what it needs.
type Holding struct {
	Bytes int64
	Stubs []protocol.ImageID // all points of the same instant, which hold it together
}

// Holding returns the space of a stub that has been examined. The newest point also holds a deleted image. It reads no
// large extent map.
func (s *Store) Holding(stub protocol.ImageID) (h Holding, err error) {
	p := s.findPoint(stub)
	if p == nil {
		return h, nil
	}
	ch := p.chain
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.dropped.Load() {
		return h, nil
	}
	next := int64(maxNumber)
	for _, other := range ch.points {
		switch {
		case other.number < p.number || other.number >= next || other != p && ch.hasEnded(other):
		case other.number == p.number:
			h.Stubs = append(h.Stubs, other.stub)
		default:
			next = other.number
		}
	}
	for _, l := range ch.layers {
		if l.last >= p.number && l.first < next {
			n, err := ch.dataBytes(l)
			if err != nil {
				return h, filesystem.AsReadError(err)
			}
			h.Bytes += n
		}
	}
	if next < maxNumber || !ch.hasBase {
		return h, nil
	}
	base, err := ch.describe(baseName)
	if base.Links == 1 || s.fs.IsTrashed(ch.id) {
		h.Bytes += base.Used
	}
	return h, filesystem.AsReadError(err)
}

// hasEnded reports whether a point's stub is known to be deleted. The caller holds mu.
func (ch *chain) hasEnded(p *point) bool {
	if !p.linked {
		return true
	}
	st, err := ch.describe(pointName(p.number, p.stub))
	return err == nil && st.Links == 1
}

// exactBytes is the size up to which a layer is measured without its bitmap.
const exactBytes = 1 << 20

// dataBytes returns the space of a layer. It is 0 if the layer has only holes, unless those fill more than exactBytes.
func (ch *chain) dataBytes(l layer) (n int64, err error) {
	st, err := ch.describe(l.name())
	if err != nil || st.Used == 0 || st.Used > exactBytes {
		return st.Used, err
	}
	f, err := ch.store.fs.Open(ch.pathOf(l.name()), unix.O_RDONLY, 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = f.Close() }()
	data := layout.Range{Len: l.span}
	extents, err := filesystem.Extents(f, data)
	for _, e := range extents {
		n += e.Range().Intersect(data).Len
	}
	return n, err
}
