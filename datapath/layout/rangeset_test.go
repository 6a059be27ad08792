package layout

import (
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/internal/seeds"
)

func TestRangeSetIsExactWithinItsLimit(t *testing.T) {
	s := RangeSet{Limit: 2}
	s.Add(Range{8, 4}, Range{0, 2}, Range{5, 0}, Range{2, 1}, Range{9, 1}, Range{6, 2})
	if got := s.Take(); !slices.Equal(got, []Range{{0, 3}, {6, 6}}) || len(s.Take()) != 0 {
		t.Fatal(got)
	}
}

func TestRangeSetLosesNothing(t *testing.T) {
	for _, seed := range seeds.List(t, 100) {
		random := rand.New(rand.NewPCG(seed, 0))
		s, span := RangeSet{Limit: 1 + random.IntN(40)}, int64(1)<<(12+random.IntN(48))
		added := make([]Range, 300)
		for i := range added {
			added[i] = Range{random.Int64N(span), 1 + random.Int64N(8192)}
		}
		s.Add(added...)
		got := s.Take()
		for i := range got {
			if len(got) > s.Limit || i > 0 && got[i-1].End() >= got[i].Off {
				t.Fatalf("LUNAR_SEED=%d: %v for a limit of %d", seed, got, s.Limit)
			}
		}
		for _, r := range added {
			if !slices.ContainsFunc(got, func(g Range) bool { return g.Contains(r) }) {
				t.Fatalf("LUNAR_SEED=%d: %v is lost", seed, r)
			}
		}
	}
}
