package layout

import (
	"errors"
	"fmt"
	"iter"
	"slices"
)

// ErrInvalid means extents that overlap, are out of order, or reach beyond what they describe.
var ErrInvalid = errors.New("invalid extents")

// MaxSize bounds a file's size, so that sums of offsets and lengths cannot overflow.
const MaxSize = 1 << 60

// Layout maps a whole file. Its extents cover [0, Size) in order, and contiguous neighbours are
// merged. It is immutable. Epoch and Generation identify the grant that it comes from.
type Layout struct {
	Epoch, Generation uint64

	size     int64
	root     *treeNode // nil if size is 0
	sharings uint64    // counts the calls of Share that have led to this Layout
}

// New makes a Layout of a file of size bytes. What extents leaves out is a Hole; what lies beyond
// size is clipped. extents must be in order and not overlap; the caller keeps them.
func New(size int64, extents []Extent) (*Layout, error) {
	if size < 0 || size > MaxSize {
		return nil, fmt.Errorf("layout: size %d: %w", size, ErrInvalid)
	}
	tiled, err := Tile(Range{0, size}, extents)
	if err != nil {
		return nil, err
	}
	l := &Layout{size: size}
	l.replaceLeaves(0, size, tiled)
	return l, nil
}

// Tile makes extents cover r exactly: clipped to it, merged, gaps filled with Hole. extents must be
// in order and not overlap.
func Tile(r Range, extents []Extent) ([]Extent, error) {
	out := make([]Extent, 0, len(extents)+2)
	at := r.Off
	for _, e := range extents {
		if err := e.check(); err != nil {
			return nil, err
		}
		e = e.normalized().Clip(r.Off, r.End())
		if e.Len <= 0 {
			continue
		}
		if e.FileOff < at {
			return nil, fmt.Errorf("layout: %v begins before %d: %w", e, at, ErrInvalid)
		}
		out = appendMerged(out, Extent{FileOff: at, Len: e.FileOff - at, State: Hole})
		out = appendMerged(out, e)
		at = e.End()
	}
	return appendMerged(out, Extent{FileOff: at, Len: r.End() - at, State: Hole}), nil
}

func (e Extent) check() error {
	bounded := e.FileOff >= 0 && e.DevOff >= 0 && e.Len >= 0 &&
		e.FileOff <= MaxSize && e.DevOff <= MaxSize && e.Len <= MaxSize
	if !bounded || e.State >= numStates {
		return fmt.Errorf("layout: extent %+v: %w", e, ErrInvalid)
	}
	return nil
}

// Size returns the file's size.
func (l *Layout) Size() int64 { return l.size }

// Len returns the number of extents.
func (l *Layout) Len() int {
	if l.root == nil {
		return 0
	}
	return l.root.count
}

// LenIn returns the number of extents that overlap r, without visiting them.
func (l *Layout) LenIn(r Range) int {
	if r = r.Intersect(Range{0, l.size}); r.Len == 0 {
		return 0
	}
	return l.indexOf(r.End()-1) - l.indexOf(r.Off) + 1
}

// Memory returns the bytes of heap that the extents take. l may be nil.
func (l *Layout) Memory() int64 {
	if l == nil || l.root == nil {
		return 0
	}
	return l.root.memory
}

// Bytes returns how much of the file has the state.
func (l *Layout) Bytes(s State) int64 {
	if s >= numStates {
		return 0
	}
	return l.bytesOf(l.root)[s]
}

// Allocated returns how much of the file takes space on the device.
func (l *Layout) Allocated() (n int64) {
	for s, bytes := range l.bytesOf(l.root) {
		if State(s).Allocated() {
			n += bytes
		}
	}
	return n
}

// At returns the extent that has the byte at off; ok is false outside the file. It does not
// allocate.
func (l *Layout) At(off int64) (e Extent, ok bool) {
	if off < 0 || off >= l.size {
		return Extent{}, false
	}
	leaf := l.root.leafAt(off)
	return l.extentOf(leaf, indexAt(leaf.extents, off)), true
}

// All yields every extent in order.
func (l *Layout) All() iter.Seq[Extent] { return l.In(Range{0, l.size}) }

// In yields the extents of r in order, clipped to it.
func (l *Layout) In(r Range) iter.Seq[Extent] {
	r = r.Intersect(Range{0, l.size})
	return func(yield func(Extent) bool) {
		for off := r.Off; off < r.End(); {
			leaf := l.root.leafAt(off)
			for i := indexAt(leaf.extents, off); i < len(leaf.extents) && off < r.End(); i++ {
				e := l.extentOf(leaf, i).Clip(off, r.End())
				if !yield(e) {
					return
				}
				off = e.End()
			}
		}
	}
}

// Is reports whether every byte of r, as far as it lies in the file, has a state that want accepts.
func (l *Layout) Is(r Range, want func(State) bool) bool {
	for e := range l.In(r) {
		if !want(e.State) {
			return false
		}
	}
	return true
}

// Replace returns l with r described by extents, which are tiled over r; r is clipped to the file.
func (l *Layout) Replace(r Range, extents []Extent) (*Layout, error) {
	r = r.Intersect(Range{0, l.size})
	tiled, err := Tile(r, extents)
	if err != nil {
		return nil, err
	}
	out := l.clone()
	out.overlay(tiled)
	return out, nil
}

// Withhold returns l with r Withheld; r is clipped to the file.
func (l *Layout) Withhold(r Range) *Layout {
	if r = r.Intersect(Range{0, l.size}); r.Len == 0 {
		return l
	}
	l, _ = l.Replace(r, []Extent{{FileOff: r.Off, Len: r.Len, State: Withheld}}) // r lies in l
	return l
}

func (l *Layout) clone() *Layout {
	c := *l
	return &c
}

// Resize returns l with the file's size changed: clipped, or grown by a Hole.
func (l *Layout) Resize(size int64) (*Layout, error) {
	if size < 0 || size > MaxSize {
		return nil, fmt.Errorf("layout: size %d: %w", size, ErrInvalid)
	}
	out := l.clone()
	if size == l.size {
		return out, nil
	}
	kept, from := min(size, l.size), int64(0)
	if kept > 0 {
		from = l.root.leafAt(kept - 1).start()
	}
	tail := appendMerged(l.appendRange(nil, from, kept), Extent{FileOff: kept, Len: size - kept, State: Hole})
	out.replaceLeaves(from, l.size, tail)
	out.size = size
	return out, nil
}

// With returns l under another epoch and generation.
func (l *Layout) With(epoch, generation uint64) *Layout {
	c := l.clone()
	c.Epoch, c.Generation = epoch, generation
	return c
}

// Change is a range whose description differs between two layouts.
type Change struct{ Before, After Extent }

// Diff yields, in order, the ranges where the files' descriptions differ; beyond the end of the
// shorter one it counts as Withheld. Both extents of a Change cover the same range.
func Diff(before, after *Layout) iter.Seq[Change] {
	return func(yield func(Change) bool) {
		end := max(before.size, after.size)
		for off := int64(0); off < end; {
			a, b := before.orWithheld(off, end), after.orWithheld(off, end)
			to := min(a.End(), b.End())
			a, b = a.Clip(off, to), b.Clip(off, to)
			if a != b && !yield(Change{a, b}) {
				return
			}
			off = to
		}
	}
}

func (l *Layout) orWithheld(off, end int64) Extent {
	if e, ok := l.At(off); ok {
		return e
	}
	return Extent{FileOff: off, Len: end - off, State: Withheld}
}

// Extents returns a copy of all extents.
func (l *Layout) Extents() []Extent { return slices.Collect(l.All()) }
