package problemkind

import (
	"strings"
	"testing"
)

func TestRewordedTextsKeepTheirKeys(t *testing.T) {
	released := IDOfText("Not one more voter may fail: bring the silent one back, or evict it.")
	if got := IDOfText("Quorum at risk: n1 is down."); got != released {
		t.Errorf("the ID is %s, want %s", got, released)
	}
	sources := readFile(t, "../../api/reason.go") + readFile(t, "../../cluster/members/status.go") +
		readFile(t, "../../node/lease/eviction.go") + readFile(t, "../../service/clusterops/maintenance.go") +
		readFile(t, "../../service/clusterops/service.go")
	for start := range releasedIDs {
		if !strings.Contains(sources, `"`+start) {
			t.Errorf("no text starts with %q any more, so a key has changed", start)
		}
	}
}
