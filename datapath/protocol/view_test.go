package protocol

import (
	"testing"

	"lunar/datapath/layout"
)

// TestDescribedBeyondTheEnd checks that extents beyond the size that the holder knows are clipped.
func TestDescribedBeyondTheEnd(t *testing.T) {
	v, err := NewView(Grant{Size: 8192, Range: layout.Range{Len: 8192}})
	if err != nil {
		t.Fatal(err)
	}
	v, err = v.Described([][]layout.Extent{{
		{Len: 4096, State: layout.Written},
		{FileOff: 4096, DevOff: 4096, Len: 8192, State: layout.Unwritten},
		{FileOff: 16384, DevOff: 16384, Len: 4096, State: layout.Unwritten},
	}})
	if err != nil || v.Layout.Bytes(layout.Written) != 4096 || v.Layout.Bytes(layout.Unwritten) != 4096 {
		t.Fatalf("%v, %v", v.Layout.Extents(), err)
	}
}

func TestKeepReadableNeedsItsRecall(t *testing.T) {
	const size = 4 * Region
	whole, call := layout.Range{Len: size}, Call{Epoch: 1}
	granted, err := NewView(Grant{Call: call, Size: size, Range: whole,
		Extents: []layout.Extent{{Len: Region, State: layout.Written}}})
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		recalled layout.Range
		alter    func(*Grant)
		readable int64
	}{
		"as sent":        {Everywhere, func(*Grant) {}, Region},
		"no flag":        {Everywhere, func(g *Grant) { g.KeepReadable = false }, 0},
		"another recall": {Everywhere, func(g *Grant) { g.Ends = 8 }, 0},
		"a later term":   {Everywhere, func(g *Grant) { g.Epoch = 2 }, 0},
		"another size":   {Everywhere, func(g *Grant) { g.Size-- }, 0},
		"a part":         {layout.Range{Len: Region}, func(*Grant) {}, 0},
	} {
		v, _ := granted.Recalled(Recall{Call: call, Number: 7, Range: c.recalled})
		g := Grant{Call: call, Generation: 1, Size: size, Range: whole, Ends: 7, KeepReadable: true,
			Extents: []layout.Extent{{Len: size}}}
		c.alter(&g)
		v, err = v.Granted(g)
		if err != nil || v.Layout.Bytes(layout.Shared) != c.readable || v.Layout.Bytes(layout.Written) != 0 {
			t.Errorf("%s: %v, %v", name, v.Layout.Extents(), err)
		}
	}
}
