package volumes

import (
	"context"
	"fmt"
	"testing"
	"time"

	"lunar/appliance/node/fence"
)

func TestSearchDue(t *testing.T) {
	const due = RetryInterval
	for _, c := range []struct {
		name  string
		facts deviceFacts
		want  bool
	}{
		{"sound", deviceFacts{sinceSearch: due}, false},
		{"another LUN", deviceFacts{alarmed: true, sinceSearch: due}, true},
		{"another LUN, without identity", deviceFacts{alarmed: true, namedByPath: true, sinceSearch: due}, true},
		{"path lost", deviceFacts{pathLost: true, sinceSearch: due}, true},
		{"path lost, without identity", deviceFacts{pathLost: true, namedByPath: true, sinceSearch: due}, false},
		{"taken by multipath", deviceFacts{belowMap: true, sinceSearch: due}, true},
		{"mounted", deviceFacts{alarmed: true, pathLost: true, belowMap: true, mounted: true, sinceSearch: due}, false},
		{"searched lately", deviceFacts{alarmed: true, sinceSearch: due - 1}, false},
	} {
		if got := c.facts.searchDue(); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestRescanDue(t *testing.T) {
	for _, c := range []struct {
		name  string
		facts sizeFacts
		want  bool
	}{
		{"rescanned lately", sizeFacts{device: 8, fileSystem: 8, sinceRescan: rescanInterval - 1}, false},
		{"periodic", sizeFacts{device: 8, fileSystem: 8, sinceRescan: rescanInterval}, true},
		{"path lost", sizeFacts{device: 8, fileSystem: 8, sinceRescan: time.Hour, pathLost: true}, false},
		{"grown on another node", sizeFacts{device: 8, fileSystem: 9}, true},
		{"path lost by that growth", sizeFacts{device: 8, fileSystem: 9, pathLost: true}, true},
	} {
		if got := c.facts.rescanDue(); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestChooseIdleEnd(t *testing.T) {
	fenced := fmt.Errorf("register: %w", fence.ErrFenced)
	for _, c := range []struct {
		facts idleFacts
		want  idleEnd
	}{
		{idleFacts{}, idleResume},
		{idleFacts{wasFenced: true}, idleResume},
		{idleFacts{err: context.DeadlineExceeded}, idleResume},
		{idleFacts{err: context.DeadlineExceeded, wasFenced: true}, idleStay},
		{idleFacts{err: fenced}, idleReportFenced},
		{idleFacts{err: fenced, wasFenced: true}, idleReportFenced},
	} {
		if got := chooseIdleEnd(c.facts); got != c.want {
			t.Errorf("error %v, fenced already: %v: %q, want %q", c.facts.err, c.facts.wasFenced, got, c.want)
		}
	}
}
