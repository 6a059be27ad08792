package wire

import "testing"

func TestExactSnapshots(t *testing.T) {
	all, err := newTestServer(t).client().ExactSnapshots(ctx)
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
}
