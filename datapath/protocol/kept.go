package protocol

import (
	"slices"
	"time"

	"lunar/datapath/layout"
)

// MaxKept bounds the ranges of an image that its coordinator keeps for itself.
const MaxKept = 64

// keptRange is a range that no holder has, because COMPARE AND WRITE is used there.
type keptRange struct {
	layout.Range
	used time.Time
}

// Keep reserves r for the coordinator until Release: grants withhold it, and changes there need no
// recall. Atomic: the caller holds a runnable Change on r.
func (t *RangeTable) Keep(r layout.Range, now time.Time) {
	for i := range t.kept {
		if t.kept[i].Contains(r) {
			t.kept[i].used = now
			return
		}
	}
	t.kept = slices.DeleteFunc(t.kept, func(k keptRange) bool { return r.Contains(k.Range) })
	t.kept = append(t.kept, keptRange{r, now})
}

// KeepsAll reports whether the coordinator keeps all of r.
func (t *RangeTable) KeepsAll(r layout.Range) bool {
	for at := r.Off; at < r.End(); {
		i := slices.IndexFunc(t.kept, func(k keptRange) bool { return k.Off <= at && at < k.End() })
		if i < 0 {
			return false
		}
		at = t.kept[i].End()
	}
	return true
}

// IdleRange returns the least recently used kept range, if it has not been used since before or
// more than MaxKept are kept.
func (t *RangeTable) IdleRange(before time.Time) (r layout.Range, ok bool) {
	oldest, ok := t.oldest()
	if !ok || len(t.kept) <= MaxKept && oldest.used.After(before) {
		return r, false
	}
	return oldest.Range, true
}

// OldestUse returns the last use of the least recently used kept range. ok is false if none is
// kept.
func (t *RangeTable) OldestUse() (used time.Time, ok bool) {
	k, ok := t.oldest()
	return k.used, ok
}

func (t *RangeTable) oldest() (k keptRange, ok bool) {
	if len(t.kept) == 0 {
		return k, false
	}
	return slices.MinFunc(t.kept, func(a, b keptRange) int { return a.used.Compare(b.used) }), true
}

// Release stops keeping r and reports whether it did. It declines if r was used later than before
// and MaxKept is not exceeded. The caller holds r through an Op, and then grants it.
func (t *RangeTable) Release(r layout.Range, before time.Time) (ok bool) {
	i := slices.IndexFunc(t.kept, func(k keptRange) bool { return k.Range == r })
	if i < 0 || t.kept[i].used.After(before) && len(t.kept) <= MaxKept {
		return false
	}
	t.kept = slices.Delete(t.kept, i, i+1)
	return true
}

// Grantable returns the sorted extents with the kept ranges withheld, and the delegated ones not writable.
func (t *RangeTable) Grantable(extents []layout.Extent) []layout.Extent {
	extents = t.RestrictDelegated(extents)
	if len(t.kept) == 0 {
		return extents
	}
	ranges := slices.Clone(t.kept)
	slices.SortFunc(ranges, func(a, b keptRange) int { return int(min(1, max(-1, a.Off-b.Off))) })
	var out []layout.Extent
	add := func(e layout.Extent) {
		if e.Len > 0 {
			out = append(out, e)
		}
	}
	for _, e := range extents {
		for _, k := range ranges {
			if k.Overlaps(layout.Range{Off: e.FileOff, Len: e.Len}) {
				add(e.Clip(e.FileOff, k.Off))
				own := e.Clip(k.Off, k.End())
				add(layout.Extent{FileOff: own.FileOff, Len: own.Len, State: layout.Withheld})
				e = e.Clip(own.End(), e.End())
			}
			if e.Len <= 0 {
				break
			}
		}
		add(e)
	}
	return out
}

// KeepsAny reports whether the coordinator keeps a part of r.
func (t *RangeTable) KeepsAny(r layout.Range) bool {
	return slices.ContainsFunc(t.kept, func(k keptRange) bool { return k.Overlaps(r) })
}
