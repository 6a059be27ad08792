package coordinator_test

import (
	"testing"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// TestEveryHolderIsAsked counts the recalls of several holders. An allocation recalls nothing from
// a local one.
func TestEveryHolderIsAsked(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS).withUnit(fsBlock)
	first := v.image(t, "a", 8*mib)
	others := []*attachedImage{first, v.attach(t, "a"), v.attach(t, "a")}
	near := v.attachLocal(t, "a")
	check := func(what string, asked, nearAsked int) {
		t.Helper()
		for i, h := range others {
			if h.recalled() != asked || h.waits() != 0 {
				t.Errorf("%s: node %d: %d recalls, %d open", what, i, h.recalled(), h.waits())
			}
		}
		if near.recalled() != nearAsked || near.waits() != 0 {
			t.Errorf("%s: the coordinator's node: %d recalls, %d open", what, near.recalled(), near.waits())
		}
	}
	first.write(t, pattern(4096, 1), 0)
	check("nobody else has it", 0, 0)
	first.granted(t, 0)
	first.write(t, pattern(4096, 2), 0)
	check("nothing changes but the content", 0, 0)
	first.write(t, pattern(4096, 1), 4096)
	check("blocks for the file", 1, 0)
	for i, h := range others {
		if l := h.layout(); !l.Is(layout.Range{Len: protocol.Region}, isWithheld) || l.Bytes(layout.Withheld) != protocol.Region {
			t.Errorf("node %d has %v", i, l.Extents())
		}
	}
	if err := v.Unmap(ctx, first.call, ranges(4*mib, 4096)); err != nil {
		t.Fatal(err)
	}
	check("nothing to free", 1, 0)
	if err := v.Unmap(ctx, first.call, ranges(0, 4096)); err != nil {
		t.Fatal(err)
	}
	check("blocks that are freed, which nobody else has", 1, 1)
}
