package layout

import (
	"cmp"
	"slices"
	"sort"
)

// Ranges is a set of bytes. Its ranges are sorted, not empty, and do not touch each other.
type Ranges []Range

// Span returns the set [off, end).
func Span(off, end int64) Ranges { return Ranges(nil).Append(Range{Off: off, Len: end - off}) }

// Append adds r, which must not begin before the last range does. It may modify s.
func (s Ranges) Append(r Range) Ranges {
	if r.Len <= 0 {
		return s
	}
	return AppendRange(s, r)
}

// Bytes returns the size of the set.
func (s Ranges) Bytes() (n int64) {
	for _, r := range s {
		n += r.Len
	}
	return n
}

// Align returns s widened to multiples of unit.
func (s Ranges) Align(unit int64) (out Ranges) {
	for _, r := range s {
		out = out.Append(r.Align(unit))
	}
	return out
}

// Union returns the bytes that are in s or in other.
func (s Ranges) Union(other Ranges) Ranges {
	all := slices.Concat(s, other)
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.Off, b.Off) })
	return all.Align(1)
}

// Intersect returns the bytes that are in both sets.
func (s Ranges) Intersect(other Ranges) (out Ranges) {
	for _, r := range s {
		for i := other.IndexAfter(r.Off); i < len(other) && other[i].Off < r.End(); i++ {
			out = out.Append(r.Intersect(other[i]))
		}
	}
	return out
}

// Subtract returns the bytes of s that are not in other.
func (s Ranges) Subtract(other Ranges) (out Ranges) {
	for _, r := range s {
		at := r.Off
		for i := other.IndexAfter(at); i < len(other) && other[i].Off < r.End(); i++ {
			out = out.Append(Range{Off: at, Len: other[i].Off - at})
			at = other[i].End()
		}
		out = out.Append(Range{Off: at, Len: r.End() - at})
	}
	return out
}

// IndexAfter returns the index of the first range that ends after off.
func (s Ranges) IndexAfter(off int64) int {
	return sort.Search(len(s), func(i int) bool { return s[i].End() > off })
}

// At reports whether the set has the byte at off, and where that changes.
func (s Ranges) At(off int64) (has bool, end int64) {
	switch i := s.IndexAfter(off); {
	case i == len(s):
		return false, MaxSize
	case s[i].Off > off:
		return false, s[i].Off
	default:
		return true, s[i].End()
	}
}
