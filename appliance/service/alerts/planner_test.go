package alerts

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

const simDelay, simStep = 30 * time.Second, 10 * time.Second

// plannerSimulation drives a planner as clusterSender does, with a clock and faults of its own.
type plannerSimulation struct {
	now      time.Time
	planner  *deliveryPlanner
	stored   alertJournal
	channels []records.AlertChannel
	running  []*deliveryAttempt
	unknown  []string
	fails    func(what string) bool // for "store", "send" and "hang"
	received map[string][]api.Alert // by channel
	messages int
}

func newSimulation() *plannerSimulation {
	return &plannerSimulation{
		now: time.Unix(1e9, 0), planner: newPlanner(simDelay), received: map[string][]api.Alert{},
		channels: []records.AlertChannel{{ID: "all"}}, fails: func(string) bool { return false },
	}
}

func (s *plannerSimulation) run(d time.Duration, problems ...api.Problem) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(simStep) {
		s.running = slices.DeleteFunc(s.running, s.deliver)
		j := s.stored
		j.Active, j.Changes, j.Cursors = slices.Clone(j.Active), slices.Clone(j.Changes), maps.Clone(j.Cursors)
		s.planner.update(&j, s.channels)
		s.planner.observe(&j, problems, s.unknown, s.now)
		if !s.fails("store") {
			s.stored = j
			s.running = append(s.running, s.planner.due(&j, s.channels, s.now)...)
		}
	}
}

func (s *plannerSimulation) deliver(d *deliveryAttempt) (ended bool) {
	if s.fails("hang") {
		return false
	}
	d.outcome = deliveryResult{Failure: "refused"}
	if !s.fails("send") {
		d.outcome = deliveryResult{Accepted: true}
		s.received[d.channel.ID] = append(s.received[d.channel.ID], d.message.Alerts...)
		s.messages++
	}
	s.planner.finish(d, s.now)
	return true
}

func (s *plannerSimulation) expect(t *testing.T, channel string, want ...string) {
	t.Helper()
	var got []string
	for _, a := range s.received[channel] {
		got = append(got, headline(a))
	}
	if delete(s.received, channel); !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", channel, got, want)
	}
}

func problem(key string, h api.Health) api.Problem {
	return api.Problem{Key: key, Health: h, Text: key}
}

func TestOnceAndWhenOver(t *testing.T) {
	s := newSimulation()
	s.channels = append(s.channels, records.AlertChannel{ID: "pager", Level: "critical"})
	warning := problem("a", api.HealthWarning)
	s.run(simDelay-simStep, warning)
	s.run(time.Hour, problem("n", api.HealthNotice))
	s.expect(t, "all")
	s.run(time.Hour, warning, warning)
	s.expect(t, "all", "WARNING: a (and 1 more like it)")
	s.channels = append(s.channels, records.AlertChannel{ID: "late"})
	s.run(simDelay)
	s.run(time.Hour, problem("a", api.HealthCritical))
	s.run(time.Hour, warning)
	s.unknown = []string{"a"}
	s.run(time.Hour)
	s.expect(t, "all", "CRITICAL: a")
	s.unknown = nil
	s.run(time.Hour)
	s.expect(t, "all", "RESOLVED: a")
	s.expect(t, "pager", "CRITICAL: a", "RESOLVED: a")
	s.expect(t, "late", "WARNING: a (and 1 more like it)", "CRITICAL: a", "RESOLVED: a")
}

func TestFlapping(t *testing.T) {
	s := newSimulation()
	for range 24 * 12 {
		s.run(2*time.Minute, problem("a", api.HealthWarning))
		s.run(3 * time.Minute)
	}
	if s.messages != 5 {
		t.Errorf("%d messages in a day", s.messages)
	}
}

func TestManyProblems(t *testing.T) {
	s := newSimulation()
	var problems []api.Problem
	for i := range 1000 {
		problems = append(problems, problem(fmt.Sprint(i), api.HealthCritical))
	}
	s.run(3*time.Minute, problems...)
	if got := s.received["all"]; s.messages != 1 || len(got) != maxActive+1 || !strings.HasPrefix(got[maxActive].Text, "936 more") {
		t.Errorf("%d messages: %v", s.messages, got)
	}
}

// A channel that was down for more changes than the journal keeps still learns what is wrong now.
func TestJournalOverflow(t *testing.T) {
	var j alertJournal
	channel, long := records.AlertChannel{ID: "c"}, strings.Repeat("<", maxText)
	j.setChannels([]records.AlertChannel{channel})
	for i := range 500 {
		a := api.Alert{Problem: api.Problem{Key: fmt.Sprint(i), About: long, Text: long, Advice: long}}
		if i > maxActive {
			a.Ended = time.Now()
		}
		j.record(a)
	}
	size := len(j.trim())
	if alerts, omitted := j.unsent(channel); size > store.MaxRecordSize || omitted == 0 || alerts[0].Key != "0" {
		t.Errorf("%d bytes, %d omitted, first %s", size, omitted, alerts[0].Key)
	}
}

// TestSimulation lets problems come and go while stores and deliveries fail and senders die. Each
// change must arrive in order, and twice only if a sender died before it stored its outcome.
func TestSimulation(t *testing.T) {
	for seed := range uint64(50) {
		s, random := newSimulation(), rand.New(rand.NewPCG(seed, 0))
		s.fails = func(string) bool { return random.IntN(4) == 0 }
		mayRepeat := 0
		for range 40 {
			s.run(time.Duration(1+random.IntN(20))*simStep, problem(fmt.Sprint(random.IntN(12)), api.HealthWarning))
			if random.IntN(4) == 0 {
				if a := s.planner.attempts["all"]; a != nil && a.unsaved && a.last.outcome.Accepted {
					mayRepeat += len(a.last.message.Alerts)
				}
				s.planner, s.running = newPlanner(simDelay), nil
			}
		}
		s.fails = func(string) bool { return false }
		s.run(80 * time.Minute)
		var distinct []api.Alert
		for _, a := range s.received["all"] {
			if !slices.Contains(distinct, a) {
				distinct = append(distinct, a)
			}
		}
		repeated := len(s.received["all"]) - len(distinct)
		if len(distinct) == 0 || !slices.Equal(distinct, s.stored.Changes) || len(s.stored.Active) > 0 || repeated > mayRepeat {
			t.Fatalf("seed %d: %d of %d changes, %d active, %d repeated", seed, len(distinct), s.stored.Count, len(s.stored.Active), repeated)
		}
	}
}

// FuzzJournal checks that no stored journal stops the sender.
func FuzzJournal(f *testing.F) {
	f.Add([]byte(`{"active":[{"key":"a"}],"changes":[{"key":"b"}],"count":3,"cursors":{"all":{"started":true,"count":9}}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if s := newSimulation(); json.Unmarshal(data, &s.stored) == nil {
			s.run(3*simDelay, problem("b", api.HealthCritical))
		}
	})
}
