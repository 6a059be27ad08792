package schedule

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

const (
	simTick  = 10 * time.Minute
	simTicks = 3 * 24 * 6
	simKeep  = 3
)

// simNode is a node whose every access to the database or the volume is a step of its own.
type simNode struct {
	self    records.ScheduleOwner
	skew    time.Duration
	stalled int // ticks for which it does nothing and has no session
	record  records.Schedule
	steps   []func() // what remains of its attempt
	result  *attemptResult
}

// simCluster runs one schedule of snapshots on three nodes.
type simCluster struct {
	t        *testing.T
	random   *rand.Rand
	calendar *calendar
	now      time.Time
	nodes    []*simNode
	best     *simNode
	record   records.Schedule
	volume   []protocol.Snapshot
	foreign  string

	faulty  bool
	made    []string         // each snapshot once, in order
	takenBy map[int64]string // by run
	ended   int              // runs
	missed  int              // as told by the runs that have ended
}

func newSimCluster(t *testing.T, seed uint64, when string, start time.Time) *simCluster {
	w := &simCluster{t: t, random: rand.New(rand.NewPCG(seed, 0)), calendar: must(parseCalendar(when, "Europe/Berlin")),
		now: start, record: records.Schedule{ID: "new", Name: "s", Cursor: start}, takenBy: map[int64]string{}}
	w.foreign = snapshotName(&records.Schedule{ID: "old", Name: "s"}, start, 0, false)
	w.volume = []protocol.Snapshot{{Name: w.foreign, Path: "a"}}
	for i := range 3 {
		w.nodes = append(w.nodes, &simNode{self: records.ScheduleOwner{Node: fmt.Sprint(i), Incarnation: 1}, record: w.record})
	}
	return w
}

func (w *simCluster) require(ok bool, format string, args ...any) {
	if !ok {
		w.t.Fatalf("at %v: %s\n%+v\n%v", w.now, fmt.Sprintf(format, args...), w.record, w.volume)
	}
}

func (w *simCluster) fault(oneIn int) bool { return w.faulty && w.random.IntN(oneIn) == 0 }

func (w *simCluster) has(name string) bool {
	return slices.ContainsFunc(w.volume, func(s protocol.Snapshot) bool { return s.Name == name })
}

func (w *simCluster) decide(n *simNode) {
	s := n.record
	action := advance(&s, w.calendar, &nodeState{
		self: n.self, now: w.now.Add(n.skew), preferred: n == w.best, working: len(n.steps) > 0, result: n.result,
		ownerPresent: slices.ContainsFunc(w.nodes, func(o *simNode) bool { return o.self == s.Owner }),
	})
	if action == stepNone || s.Revision != w.record.Revision {
		return
	}
	if s.Last != w.record.Last {
		w.ended, w.missed = w.ended+1, w.missed+s.Last.Missed
		w.require(s.Last.Result != api.RunOK || w.has(w.takenBy[s.Last.Number]), "a run has succeeded without a snapshot")
		w.require(s.Last.Result == api.RunOK && s.Last.Missed == 0 || troubleOf(&s, w.calendar, w.now).Text != "", "no alert")
	}
	s.Revision++
	if w.record = s; w.fault(10) {
		return // the answer is lost
	}
	if n.result = nil; action == stepStart {
		for _, o := range w.nodes {
			w.require(len(o.steps) == 0 || o.stalled > 0 || o.self.Incarnation%2 == 0, "two nodes with a session work at once")
		}
		w.start(n, &s)
	}
}

// start gives n the steps of taskAttempt.
func (w *simCluster) start(n *simNode, s *records.Schedule) {
	var series snapshotSeries
	list := func() { series = seriesOf(s, w.volume) }
	confirm := func() {
		if !isClaimed(&w.record, s.Owner, s.Current.Number) {
			n.steps = nil
		}
	}
	var missing snapshotSeries
	reserve := func() {
		if confirm(); n.steps == nil {
			return
		}
		missing = series.reserveMissing(&w.record, []string{"a"})
		w.record.Revision++
	}
	take := func() {
		for _, one := range missing {
			earlier := w.takenBy[s.Current.Number]
			w.require(earlier == "" || earlier == one.name, "one run takes %s and %s", earlier, one.name)
			if w.takenBy[s.Current.Number] = one.name; !w.has(one.name) {
				w.volume = append(w.volume, one.entries()...)
			}
			if earlier == "" {
				w.made = append(w.made, one.name)
			}
		}
	}
	prune := func() {
		expired, _ := series.expired(retention.Policy{Last: simKeep}, time.UTC)
		for _, one := range expired {
			w.volume = slices.DeleteFunc(w.volume, func(s protocol.Snapshot) bool { return s.Name == one.snapshot })
		}
		w.require(w.has(w.foreign), "another schedule's snapshot is deleted")
		w.require(len(w.volume) > min(simKeep, len(w.made)), "too few snapshots remain")
	}
	n.steps = []func(){list, reserve, take, list, confirm, prune, func() { n.result = &attemptResult{run: s.Current.Number, result: api.RunOK} }}
}

// move lets a node take one step, or suffer one fault. An even incarnation follows a stall, in
// which the node kept its attempt but lost its session.
func (w *simCluster) move(n *simNode) {
	switch {
	case n.stalled > 0:
	case len(n.steps) > 0 && w.fault(25), w.fault(1000):
		n.self.Incarnation, n.stalled = n.self.Incarnation|1+1, 1+w.random.IntN(20)
		if w.fault(2) { // it has died
			n.self.Incarnation++
			n.steps, n.result = nil, nil
		}
	case w.fault(200):
		w.best = n
	case len(n.steps) > 0 && !w.fault(2):
		step := n.steps[0]
		n.steps = n.steps[1:]
		step()
	default:
		if !w.fault(2) {
			n.record = w.record
		}
		w.decide(n)
	}
}

func (w *simCluster) run(ticks int, jump func() time.Duration) {
	for range ticks {
		w.now = w.now.Add(simTick)
		for _, n := range w.nodes {
			if n.stalled = max(0, n.stalled-1); w.fault(40) {
				n.skew = jump()
			}
		}
		for range 14 {
			for _, i := range w.random.Perm(len(w.nodes)) {
				w.move(w.nodes[i])
			}
		}
	}
}

// TestSimulation runs three days of faults across a change of daylight saving, and then some
// without. LUNAR_SEEDS lengthens it.
func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 24) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			when, perDay := []string{"hourly", "02:30"}[seed%2], []int{24, 1}[seed%2]
			w := newSimCluster(t, seed, when, utc([]string{"2026-03-27T12:00", "2026-10-23T12:00"}[seed/2%2]))
			spread := []int{0, 55, 100 * 60}[seed/4%3] // minutes by which clocks are wrong
			jump := func() time.Duration { return time.Duration(w.random.IntN(2*spread+1)-spread) * time.Minute }
			w.faulty = true
			w.run(simTicks, jump)
			w.faulty = false
			w.run(simTicks/3, nil) // the clocks still differ
			before := len(w.made)
			w.run(simTicks/3, nil)
			if spread < 60 || perDay > 1 { // a very wrong clock may yet meet a day of 23 or 25 hours
				w.require(len(w.made)-before == perDay, "%d snapshots in a day without faults", len(w.made)-before)
				w.require(troubleOf(&w.record, w.calendar, w.now).Text == "", "the alert stays")
			}
			w.require(w.has(w.made[len(w.made)-1]) && len(w.volume) <= simKeep+1, "the wrong snapshots are kept")
			if spread < 60 { // each time has had one run, or was reported
				for _, n := range w.nodes {
					n.skew = 0
				}
				w.run(simTicks/3, nil)
				w.require(w.ended+w.missed == 6*perDay, "%d runs and %d missed in six days", w.ended, w.missed)
			}
		})
	}
}
