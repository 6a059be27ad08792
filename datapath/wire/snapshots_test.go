package wire

import (
	"testing"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// A node of release 0.7 deletes a snapshot without force if the list gives it no exclusive bytes.
func TestOlderNodeGetsNoDatedFigure(t *testing.T) {
	p := newTestServer(t)
	all, err := p.client().listSnapshots(ctx, &wirepb.SnapshotsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if current, dated := all[0], all[1]; current.Exclusive != 4 || dated.Exclusive != dated.Size {
		t.Errorf("current: %+v, dated: %+v", current, dated)
	}
}

func TestHasExclusive(t *testing.T) {
	c := newTestServer(t).client()
	for _, name := range []string{"own", "shared"} {
		for _, path := range []string{"", "a"} {
			if found, err := c.HasExclusive(ctx, name, path); err != nil || found != (name == "own") {
				t.Errorf("%s@%s: %v, %v", path, name, found, err)
			}
		}
	}
	olderAnswer := []protocol.Snapshot{
		{Name: "s", Path: "a"}, {Name: "s", Path: "b", Exclusive: 4096},
		{Name: "t", Path: "a"}, {Name: "u", Path: "a", Unfinished: true},
	}
	for asked, want := range map[[2]string]bool{
		{"s", ""}: true, {"s", "a"}: false, {"s", "b"}: true, {"t", ""}: false, {"u", "a"}: true,
	} {
		if listsExclusive(olderAnswer, asked[0], asked[1]) != want {
			t.Errorf("%q of an older coordinator: want %v", asked, want)
		}
	}
}
