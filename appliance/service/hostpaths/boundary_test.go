package hostpaths

import (
	"testing"
	"time"
)

func TestLimitOfRecordLife(t *testing.T) {
	s := newScenario(t)
	s.play("+n1 +n2 !n2")
	h := s.nodes["n2"]
	end := newestFirst(h.records)[0].Ended.Add(recordLife)
	for late, want := range []int{1, 0} {
		h.prune(nil, end.Add(time.Duration(late)))
		if len(h.records) != want {
			t.Errorf("%d records, %d ns after the limit", len(h.records), late)
		}
	}
}
