package mover

import (
	"fmt"
	"testing"

	"lunar/appliance/cluster/records"
)

func TestMoveSaysThatItLeavesWarningsOut(t *testing.T) {
	var m records.Move
	for i := range 2 * maxWarnings {
		warn(&m, fmt.Sprint(i/2))
	}
	if len(m.Warnings) != maxWarnings {
		t.Fatalf("each once: %q", m.Warnings)
	}
	warn(&m, "one more")
	warn(&m, "and another")
	if len(m.Warnings) != maxWarnings+1 || m.Warnings[maxWarnings] != moreWarnings {
		t.Errorf("%q", m.Warnings)
	}
}
