package archive

import (
	"math/rand/v2"
	"testing"

	"lunar/datapath/layout"
)

// A plan writes zeroes wherever it widens a change into a part for which it has no Data.
func TestIncrementNeedsDataOnlyInItsUnits(t *testing.T) {
	const size, block, stride = 96 << 20, 4096, 256 << 10
	random := rand.New(rand.NewPCG(48, 0))
	for _, compress := range []bool{false, true} {
		whole := Source{Image: Image{Size: size}, Base: &Image{Size: size - 100}, Compress: compress}
		whole.Read = func(p []byte, _ int64) error {
			for i := range p {
				p[i] = 1
			}
			return nil
		}
		for off := int64(0); off < size; off += 2 * block {
			whole.Data = whole.Data.Append(layout.Range{Off: off + block, Len: block})
		}
		for off := int64(0); off < size-stride; off += stride { // long enough that widening is cheap
			whole.Changed = whole.Changed.Append(layout.Range{Off: off + 2*block, Len: (58 + random.Int64N(2)) * block})
		}
		whole.Data = whole.Data.Subtract(whole.Changed) // the guest has discarded them
		part := whole
		part.Data = whole.Data.Intersect(whole.Changed.Union(layout.Span(size-100, size)).Align(whole.DataUnit()))
		want, err := whole.plan(false)
		got, partErr := part.plan(false)
		if err != nil || partErr != nil || !got.Equal(want) || len(part.Data) >= len(whole.Data) {
			t.Errorf("compress %v: %d of %d ranges give another plan: %v, %v", compress, len(part.Data), len(whole.Data),
				err, partErr)
		}
	}
}
