package chain

import "math/bits"

// unitsPerPage is the number of bits that a unitSet allocates at once.
const unitsPerPage = 4096

// unitSet is a sparse bitmap. The zero value is empty.
type unitSet struct {
	pages map[int64]*[unitsPerPage / 64]uint64
}

// add adds the numbers from first up to end.
func (s *unitSet) add(first, end int64) {
	if s.pages == nil {
		s.pages = map[int64]*[unitsPerPage / 64]uint64{}
	}
	for first < end {
		page := s.pages[first/unitsPerPage]
		if page == nil {
			page = new([unitsPerPage / 64]uint64)
			s.pages[first/unitsPerPage] = page
		}
		n := min(end-first, 64-first%64)
		page[first%unitsPerPage/64] |= ^uint64(0) >> (64 - n) << (first % 64)
		first += n
	}
}

// run reports whether the set has first, and up to which number, at most end, that stays so.
func (s *unitSet) run(first, end int64) (has bool, runEnd int64) {
	has = s.word(first)&1 != 0
	if len(s.pages) == 0 {
		return false, end
	}
	for at := first; at < end; {
		if !has && s.pages[at/unitsPerPage] == nil {
			at += unitsPerPage - at%unitsPerPage
			continue
		}
		word := s.word(at)
		if has {
			word = ^word
		}
		rest := 64 - at%64
		if n := int64(bits.TrailingZeros64(word)); n < rest {
			return has, min(end, at+n)
		}
		at += rest
	}
	return has, end
}

// word returns the bits from n to the end of its word.
func (s *unitSet) word(n int64) uint64 {
	if page := s.pages[n/unitsPerPage]; page != nil {
		return page[n%unitsPerPage/64] >> (n % 64)
	}
	return 0
}

// memory returns about how many bytes the set takes.
func (s *unitSet) memory() int64 { return int64(len(s.pages)) * (unitsPerPage/8 + 32) }
