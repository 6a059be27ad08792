package wire

import (
	"testing"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// A node of release 0.7 sends an empty request. It deletes snapshots and refuses moves by the figures.
func TestOlderNodeGetsExactFigures(t *testing.T) {
	all, err := newTestServer(t).client().listSnapshots(ctx, &wirepb.SnapshotsRequest{})
	if err != nil || len(all) != 1 || all[0].Name != "exact" {
		t.Errorf("%d snapshots, %v", len(all), err)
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
