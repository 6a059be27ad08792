package catalog

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/datapath/layout"
)

func TestBytesBeyondAgainstBitmap(t *testing.T) {
	const size, groups = 200, 3
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		sets, holders := make([]BlockSet, groups+1), make([]uint, size)
		for range random.IntN(40) {
			set, r := random.IntN(len(sets)), layout.Range{Off: random.Int64N(size - 20), Len: 1 + random.Int64N(20)}
			sets[set].Add(r)
			for off := r.Off; off < r.End(); off++ {
				holders[off] |= 1 << set
			}
		}
		wantTotal, wantAlone := int64(0), make([]int64, groups)
		for _, h := range holders {
			if h != 0 && h < 1<<groups {
				if wantTotal++; bits.OnesCount(h) == 1 {
					wantAlone[bits.TrailingZeros(h)]++
				}
			}
		}
		if total, alone := BytesBeyond(sets[groups], sets[:groups]); total != wantTotal || !slices.Equal(alone, wantAlone) {
			t.Fatalf("seed %d: %d and %v, want %d and %v", seed, total, alone, wantTotal, wantAlone)
		}
	}
}
