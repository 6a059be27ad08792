package protocol

import (
	"fmt"
	"slices"

	"lunar/datapath/layout"
)

// View is a holder's knowledge of an image at one moment. It is immutable.
type View struct {
	Layout *layout.Layout // in whole sectors
	Size   int64          // in bytes; the rest of the last sector reads as zeroes
	// Redirected sends all I/O to the coordinator, whatever the layout says.
	Redirected bool
	// Paused makes all I/O wait.
	Paused  bool
	blocked []blockedRange
}

// blockedRange is a range in which I/O waits, because of a recall or a late write.
type blockedRange struct {
	number    uint64
	lateWrite bool
	layout.Range
}

// NewView returns the view after a first grant, which covers the whole image.
func NewView(g Grant) (*View, error) {
	l, err := layout.New(layout.Sectors(g.Size), g.Extents)
	if err != nil {
		return nil, err
	}
	return &View{Layout: l.With(g.Epoch, g.Generation), Size: g.Size}, nil
}

// Granted returns v after g. ErrStale means that g is older than v and changes nothing.
func (v *View) Granted(g Grant) (*View, error) {
	l := v.Layout
	if g.Epoch < l.Epoch || g.Epoch == l.Epoch && g.Generation <= l.Generation {
		return v, fmt.Errorf("grant %d.%d after %d.%d: %w", g.Epoch, g.Generation, l.Epoch, l.Generation, ErrStale)
	}
	l, err := v.layoutAfter(g)
	if err != nil {
		return v, err
	}
	next := *v
	next.Layout, next.Size = l.With(g.Epoch, g.Generation), g.Size
	next.blocked = slices.DeleteFunc(slices.Clone(v.blocked), func(r blockedRange) bool { return !r.lateWrite && r.number == g.Ends })
	return &next, nil
}

func (v *View) layoutAfter(g Grant) (*layout.Layout, error) {
	if v.mayKeepReadable(g) {
		return v.Layout.Share(), nil
	}
	l, err := v.Layout.Resize(layout.Sectors(g.Size))
	if err != nil {
		return nil, err
	}
	return l.Replace(g.Range, g.Extents)
}

// mayKeepReadable reports whether g lets v keep its read access. g must end a recall that v has seen, in the term that
// has granted the layout: no other coordinator knows what v has.
func (v *View) mayKeepReadable(g Grant) bool {
	return g.KeepReadable && g.Epoch == v.Layout.Epoch && g.Size == v.Size &&
		slices.Contains(v.blocked, blockedRange{number: g.Ends, Range: Everywhere})
}

// Recalled returns v after r. Direct I/O in flight in the range has to be drained before r is
// answered.
func (v *View) Recalled(r Recall) (*View, error) {
	if r.Epoch < v.Layout.Epoch {
		return v, fmt.Errorf("recall of epoch %d in %d: %w", r.Epoch, v.Layout.Epoch, ErrStale)
	}
	blocked := blockedRange{number: r.Number, Range: r.Range}
	if slices.Contains(v.blocked, blocked) { // it is repeated
		return v, nil
	}
	next := *v
	next.blocked = append(slices.Clone(v.blocked), blocked)
	return &next, nil
}

// WithLateWrite returns v with r blocked, because a timed-out write of this holder may still reach
// it.
func (v *View) WithLateWrite(number uint64, r layout.Range) *View {
	next := *v
	next.blocked = append(slices.Clone(v.blocked), blockedRange{number: number, lateWrite: true, Range: r})
	return &next
}

// WithoutLateWrite returns v without the range that WithLateWrite blocked under number.
func (v *View) WithoutLateWrite(number uint64) *View {
	next := *v
	next.blocked = slices.DeleteFunc(slices.Clone(v.blocked), func(r blockedRange) bool { return r.lateWrite && r.number == number })
	return &next
}

// Forget returns v without its grants in r. That returns nothing: I/O may be in flight there, so the coordinator still
// has to recall r.
func (v *View) Forget(r layout.Range) *View {
	next := *v
	next.Layout = v.Layout.Withhold(r)
	return &next
}

// Redirect returns v with direct I/O forbidden, or allowed again.
func (v *View) Redirect(on bool) *View {
	next := *v
	next.Redirected = on
	return &next
}

// Pause returns v with all I/O made to wait, or no longer.
func (v *View) Pause(on bool) *View {
	next := *v
	next.Paused = on
	return &next
}

// Inherit returns v, the first view of a new attachment, with the late writes and the Redirected
// and Paused flags of old, which may be nil. The recalls of old end.
func (v *View) Inherit(old *View) *View {
	next := *v
	if old == nil {
		return &next
	}
	next.Redirected, next.Paused = old.Redirected, old.Paused
	next.blocked = slices.Clone(v.blocked)
	for _, r := range old.blocked {
		if r.lateWrite {
			next.blocked = append(next.blocked, r)
		}
	}
	return &next
}

// Described returns a local holder's view after ranges were allocated without a recall. Later lists
// override earlier ones.
func (v *View) Described(lists [][]layout.Extent) (*View, error) {
	l := v.Layout
	for _, extents := range lists {
		var err error
		if l, err = l.Overlay(clipToSize(extents, l.Size())); err != nil {
			return v, err
		}
	}
	next := *v
	next.Layout = l
	return &next, nil
}

// clipToSize clips sorted extents to an image of size bytes. The image may have grown without this
// holder having got the grant yet.
func clipToSize(extents []layout.Extent, size int64) []layout.Extent {
	n := len(extents)
	for n > 0 && extents[n-1].FileOff >= size {
		n--
	}
	if n == 0 || extents[n-1].End() <= size {
		return extents[:n]
	}
	return append(slices.Clone(extents[:n-1]), extents[n-1].Clip(0, size))
}

// Waits reports whether I/O in r has to wait: for a pause to end, or for the grant that ends a
// recall. It does not allocate.
func (v *View) Waits(r layout.Range) bool {
	if v.Paused {
		return true
	}
	for i := range v.blocked {
		if v.blocked[i].Overlaps(r) {
			return true
		}
	}
	return false
}

// Known returns the layout as far as it is certain to be current. Ranges in which I/O waits may be
// changing without this holder, and are withheld.
func (v *View) Known() *layout.Layout {
	if v.Paused {
		return v.Layout.Withhold(Everywhere)
	}
	l := v.Layout
	for _, r := range v.blocked {
		l = l.Withhold(r.Range)
	}
	return l
}

// HasLateWrite reports whether a late write of this holder may still reach r. No recall of r can
// succeed then.
func (v *View) HasLateWrite(r layout.Range) bool {
	return slices.ContainsFunc(v.blocked, func(o blockedRange) bool { return o.lateWrite && o.Overlaps(r) })
}

// Recalls returns the number of ranges that I/O waits for.
func (v *View) Recalls() int { return len(v.blocked) }

// Direct returns the extent at off, and whether I/O there needs no coordinator. It does not
// allocate.
func (v *View) Direct(off int64, write bool) (layout.Extent, bool) {
	e, ok := v.Layout.At(off)
	switch {
	case !ok || v.Redirected:
		return e, false
	case write:
		return e, e.State.Writable()
	default:
		return e, e.State.Readable() || e.State.Zero()
	}
}
