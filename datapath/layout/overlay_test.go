package layout

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestOverlay lays random extents over random layouts: the result is that of replacing one after
// the other.
func TestOverlay(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		size := 1 + rng.Int64N(5000)
		l, err := New(size, randomRun(rng, Range{0, size}))
		if err != nil {
			t.Fatal(err)
		}
		extents := slices.DeleteFunc(randomRun(rng, Range{0, size}), func(e Extent) bool { return rng.IntN(3) > 0 || e.End() > size })
		want := l
		for _, e := range extents {
			if want, err = want.Replace(Range{e.FileOff, e.Len}, []Extent{e}); err != nil {
				t.Fatal(err)
			}
		}
		got, err := l.Overlay(extents)
		if err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(got.Extents(), want.Extents()) || got.Len() != want.Len() ||
			got.bytesOf(got.root) != want.bytesOf(want.root) {
			t.Fatalf("%v over %v:\n%v, not\n%v", extents, l.Extents(), got.Extents(), want.Extents())
		}
	}
}

func TestOverlayRefusesDisorder(t *testing.T) {
	l, err := New(100, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, extents := range [][]Extent{
		{{FileOff: 10, Len: 10, State: Written}, {FileOff: 15, Len: 10, State: Written}},
		{{FileOff: 20, Len: 10, State: Written}, {FileOff: 5, Len: 10, State: Written}},
		{{FileOff: 95, Len: 10, State: Written}}, {{FileOff: 5, Len: 0, State: Written}},
	} {
		if _, err := l.Overlay(extents); !errors.Is(err, ErrInvalid) {
			t.Errorf("%v: %v", extents, err)
		}
	}
}

func BenchmarkOverlay100000(b *testing.B) {
	l := fragmented(b, 100_000)
	size := l.Size()
	b.ReportAllocs()
	for i := range b.N {
		var extents []Extent
		for j := range int64(16) {
			at := (size/16*j + int64(i)*4096) % size &^ 4095
			if len(extents) > 0 && at < extents[len(extents)-1].End() || at+4096 > size {
				break
			}
			extents = append(extents, Extent{FileOff: at, DevOff: at, Len: 4096, State: Written})
		}
		if _, err := l.Overlay(extents); err != nil {
			b.Fatal(err)
		}
	}
}
