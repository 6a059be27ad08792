package hostpaths

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/iscsi"
)

// scenario plays logins and losses of one target on two nodes. Each event takes a second.
type scenario struct {
	now       time.Time
	initiator string
	address   string
	live      []api.Session
	nodes     map[string]*History
}

func newScenario(t *testing.T) *scenario {
	s := &scenario{now: time.Now().Add(-time.Hour), initiator: "iqn.host", address: "10.0.0.9", nodes: map[string]*History{}}
	for _, node := range []string{"n1", "n2"} {
		s.nodes[node] = NewHistory(slog.New(slog.DiscardHandler), t.TempDir(), DefaultGrace)
		s.nodes[node].setServing(s.now)
	}
	return s
}

// play takes events such as "+n1" for a login, "-n1" for a logout, and "!n1" for a loss.
func (s *scenario) play(events string) {
	for event := range strings.FieldsSeq(events) {
		s.now = s.now.Add(time.Second)
		node := event[1:]
		if event[0] == '+' {
			s.live = append(s.live, api.Session{Node: node, Initiator: s.initiator, Target: "iqn.target",
				Local: node + ":3260", Remote: s.address + ":5000", ISID: "000000000000", Since: s.now})
			continue
		}
		i := slices.IndexFunc(s.live, func(l api.Session) bool { return l.Node == node && l.Initiator == s.initiator })
		l := s.live[i]
		s.live = slices.Delete(s.live, i, i+1)
		info := iscsi.SessionInfo{Initiator: l.Initiator, Target: l.Target, Local: l.Local, Remote: l.Remote, Since: l.Since}
		s.nodes[node].SessionEnded(iscsi.EndedSession{SessionInfo: info, Heard: s.now, Orderly: event[0] == '-'})
	}
}

func (s *scenario) problemsAfter(wait time.Duration) []api.Problem {
	now := time.Now().Add(wait)
	records := map[string][]sessionRecord{}
	for node, h := range s.nodes {
		h.prune(s.live, now)
		records[node] = h.report(s.live, map[string]bool{s.initiator: true}, now)
	}
	return problemsOf(buildHosts(s.live, records))
}

func TestWhichLossesAreProblems(t *testing.T) {
	for _, c := range []struct {
		name, events string
		problem      bool
	}{
		{"one of two paths is lost", "+n1 +n2 !n2", true},
		{"the path returns", "+n1 +n2 !n2 +n2", false},
		{"one path logs out", "+n1 +n2 -n2", false},
		{"a path that was lost earlier logs out", "+n1 +n2 !n2 +n2 -n2", false},
		{"the host is switched off", "+n1 +n2 !n2 !n1", false},
		{"the host crashes and returns with one path", "+n1 +n2 !n2 !n1 +n1", true},
		{"the host logs out and starts anew", "+n1 +n2 !n2 -n1 +n1", false},
		{"a single session moves", "+n1 !n1 +n2", false},
		{"a single session moves back and forth", "+n1 !n1 +n2 !n2 +n1", false},
		{"an old session times out after its successor's login", "+n1 +n2 +n2 !n2", false},
	} {
		s := newScenario(t)
		s.play(c.events)
		if got := s.problemsAfter(DefaultGrace); (len(got) > 0) != c.problem {
			t.Errorf("%s: %v", c.name, got)
		}
		for _, wait := range []time.Duration{DefaultGrace / 2, recordLife + time.Second} {
			if got := s.problemsAfter(wait); len(got) > 0 {
				t.Errorf("%s, after %v: %v", c.name, wait, got)
			}
		}
	}
}

func TestOtherNamesAndAddresses(t *testing.T) {
	s := newScenario(t)
	s.initiator = qemuName + ":guest"
	s.play("+n1 +n2 !n2")
	s.initiator = "iqn.csi:first" // Kubernetes has a name for each attachment
	s.play("+n1 +n2 !n1 !n2")
	s.initiator = "iqn.csi:second"
	s.play("+n1")
	s.initiator = "iqn.renumbered"
	s.play("+n1 +n2 !n2")
	s.address = "10.0.0.10"
	s.play("+n2")
	if got := s.problemsAfter(DefaultGrace); len(got) > 0 {
		t.Error(got)
	}
}

func TestBounds(t *testing.T) {
	s := newScenario(t)
	for i := range 2*maxRecords + 10 {
		s.initiator = fmt.Sprint("iqn.gone", i)
		s.play("+n1 !n1")
	}
	if n := len(s.nodes["n1"].records); n > 2*maxRecords {
		t.Errorf("%d records before pruning", n)
	}
	for i := range maxHostProblems + 5 {
		s.initiator = fmt.Sprint("iqn.host", i)
		s.play("+n1" + strings.Repeat(" +n2 !n2", 2*maxPeriods))
	}
	if got := s.problemsAfter(DefaultGrace); len(got) != maxHostProblems+1 || got[maxHostProblems].Kind != "more-host-paths" {
		t.Error(got)
	}
	if n := len(s.nodes["n1"].records); n != maxRecords {
		t.Errorf("%d records after pruning", n)
	}
	for _, r := range s.nodes["n2"].records {
		if len(r.Periods) != maxPeriods {
			t.Fatalf("%+v", r)
		}
	}
}

func FuzzDecodeRecords(f *testing.F) {
	f.Add([]byte(`[{"initiator":"i","target":"t","periods":[{"until":"2030-01-01T00:00:00Z"}],"lost":true},{}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		records := map[sessionKey]sessionRecord{}
		_ = decodeRecords(data, records)
		all := newestFirst(records)
		if slices.ContainsFunc(all, func(r sessionRecord) bool { return len(r.Periods) == 0 || len(r.Periods) > maxPeriods }) {
			t.Errorf("%+v", all)
		}
		problemsOf(buildHosts([]api.Session{{Initiator: "i", Target: "t"}}, map[string][]sessionRecord{"n1": all}))
	})
}
