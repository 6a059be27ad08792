package chain

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// The names and the record are stored on volumes, so their spelling must not change.
func TestStoredNames(t *testing.T) {
	got := []string{
		chainName(0xabc), layer{first: 3, last: 5, span: 65536}.name(), pointName(3, 0xdef),
		record{next: 6, token: "0123456789abcdef", seal: seal{-7, 8}}.String(),
		status{generation: "fedcba9876543210", changed: 255, deleted: true, digest: 16}.String(), placeText(3, 0xabc),
	}
	want := []string{
		"0000000000000abc", "layer-3-5-65536", "point-3-0000000000000def",
		"0000000000000000006 0123456789abcdef -0000000000000000007 00000000000000000008",
		"fedcba9876543210 00000000000000ff 1 0000000000000010", "3 0000000000000abc",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if g := (bitmapLayout{block: 4096, span: 129 << 20}); g.offsetOf(1) != 256<<20+4096 || g.fileSize() != 256<<20+8192 {
		t.Errorf("the bitmap lies at %d, and the file has %d bytes", g.offsetOf(0), g.fileSize())
	}
}

func FuzzCleanEnd(f *testing.F) {
	stored := storedSeal{record{next: 6, token: "a", seal: liftedSeal}, status{generation: "b", deleted: true}}
	end := cleanEnd{generation: "b", chains: map[protocol.ImageID]summary{1: {2, stored}, 3: {4, stored}}}
	if got, ok := parseCleanEnd(end.String() + "\x00rest"); !ok || !maps.Equal(got.chains, end.chains) {
		f.Fatalf("%q is read as %+v", end, got)
	}
	f.Add(end.String(), 20)
	f.Fuzz(func(t *testing.T, text string, torn int) {
		e, ok := parseCleanEnd(text)
		if !ok {
			return
		}
		if text = e.String(); torn >= 0 && torn < len(text) {
			if _, ok := parseCleanEnd(text[:torn]); ok {
				t.Errorf("a part of %q passes for the whole", text)
			}
		}
	})
}

func FuzzChainFolder(f *testing.F) {
	f.Add("layer-0-2-65536", "layer-2-2-65536", "point-3-0000000000000def", record{next: 3, token: "a", seal: liftedSeal}.String())
	f.Add("layer-1-1-1152921504606846976", "layer-03-3-512", "0000000000000abc", "-1 x 0 -1")
	f.Add(placeText(3, 0xabc), "", "", status{generation: "a", changed: -1, deleted: true}.String())
	f.Fuzz(func(t *testing.T, a, b, c, stored string) {
		if s, ok := parseStatus(stored); ok && s.String() != stored {
			t.Errorf("%q is read as %+v", stored, s)
		}
		if number, folder, ok := parsePlace(a); ok && (placeText(number, folder) != a || number < 0) {
			t.Errorf("%q is read as %d in %d", a, number, folder)
		}
		if id, ok := parseChainName(c); ok && chainName(id) != c {
			t.Errorf("%q is read as %d", c, id)
		}
		r, ok := parseRecord(stored)
		if ok && (r.String() != stored || r.next < 0) {
			t.Errorf("%q is read as %+v", stored, r)
		}
		_, layers := new(chain).parseEntries([]string{a, b, c})
		for i, l := range layers {
			if size := (bitmapLayout{block: 1024, span: l.span}).fileSize(); size < l.span || l.span > layout.MaxSize {
				t.Errorf("%+v has a file of %d bytes", l, size)
			}
			if l.first > l.last || i > 0 && l.first <= layers[i-1].last {
				t.Errorf("layers overlap: %+v", layers)
			}
		}
	})
}

func TestInterruptedMergeLeavesNoGap(t *testing.T) {
	_, layers := new(chain).parseEntries([]string{"layer-4-4-512", "layer-2-2-512", "layer-1-2-512", "layer-3-3-512", "base"})
	if len(layers) != 3 || wholeFrom(layers, 5) != 1 || wholeFrom(layers, 6) != 6 || wholeFrom(slices.Delete(layers, 1, 2), 5) != 4 {
		t.Errorf("%+v", layers)
	}
}

func TestUnitSet(t *testing.T) {
	const size = 4 * unitsPerPage
	rng := rand.New(rand.NewPCG(1, 2))
	var set unitSet
	var model [size]bool
	for range 200 {
		first := rng.Int64N(size)
		end := min(size, first+1+rng.Int64N(1<<rng.IntN(8)))
		set.add(first, end)
		for n := first; n < end; n++ {
			model[n] = true
		}
		for range 50 {
			first := rng.Int64N(size)
			end, want := first+1+rng.Int64N(size-first), first
			for want < end && model[want] == model[first] {
				want++
			}
			if has, got := set.run(first, end); has != model[first] || got != want {
				t.Fatalf("run(%d, %d) = %v, %d; want %v, %d", first, end, has, got, model[first], want)
			}
		}
	}
}
