package detector

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"lunar/internal/seeds"
)

const simSeeds = 2000

// TestSimulation runs random fault histories and checks each verdict against the simulated state.
// LUNAR_SEED replays one, and prints its verdicts.
func TestSimulation(t *testing.T) {
	tally := map[string]int{}
	if seed, ok := seeds.Replay(t); ok {
		if err := simulate(seed, 0, tally, t.Logf); err != nil {
			t.Fatal(err)
		}
		return
	}
	for _, seed := range seeds.List(t, simSeeds) {
		if err := simulate(seed, 0, tally, nil); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
	t.Logf("%v", tally)
	for _, what := range []string{
		"node lost", "node alive", "daemon stalled", "daemon alive", "node restarted", "path up", "path suspect", "path lost",
		"network up", "network down", "loss", "one way in", "one way out", "network cut", "flapping", "death", "daemon stalled",
		"observer stopped", "observer's kernel stood still", "observer busy", "duplicates and reordering", "interface gone",
		"dead in time", "starved verdicts", "64 peers",
	} {
		if tally[what] == 0 {
			t.Errorf("no seed had %q", what)
		}
	}
}

// TestSimulationRepeats proves that a seed is enough to see a history again.
func TestSimulationRepeats(t *testing.T) {
	var runs [2][]string
	for i := range runs {
		log := func(f string, args ...any) { runs[i] = append(runs[i], fmt.Sprintf(f, args...)) }
		for seed := range uint64(30) {
			if err := simulate(seed+1, 0, map[string]int{}, log); err != nil {
				t.Fatal(err)
			}
		}
	}
	if !reflect.DeepEqual(runs[0], runs[1]) {
		t.Error("two runs differ")
	}
}

// TestMutants disables one rule at a time and expects the simulation to fail.
func TestMutants(t *testing.T) {
	for name, left := range map[string]detectionRule{
		"grace": ruleGrace, "unobserved time": ruleUnobserved, "daemon apart from kernel": ruleDaemon, "both ways": ruleBothWays,
		"hold": ruleHoldDown, "all paths": ruleAllPaths, "bounded grace": ruleBounded, "what was heard stays": ruleKeepSeen,
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(simSeeds) {
				if err := simulate(seed+1, left, map[string]int{}, nil); err != nil {
					t.Logf("seed %d: %v", seed+1, err)
					return
				}
			}
			t.Errorf("%d seeds did not find that it was left out", simSeeds)
		})
	}
}

func simulate(seed uint64, left detectionRule, tally map[string]int, log func(string, ...any)) error {
	w := newWorld(seed, left, tally, log)
	if len(w.peers) == 64 {
		tally["64 peers"]++
	}
	if log != nil {
		log("profile %+v kernel %v answers %v", w.profile, w.kernel, w.answers)
	}
	return w.run()
}

// judge runs one tick of the observer and checks the detector's verdicts.
func (w *simWorld) judge() error {
	if until := max(w.stopped, w.frozen); w.now < until {
		w.at(until+w.upTo(w.tick), simEvent{kind: evTick})
		return nil
	}
	w.recordBlindSpan()
	w.drain()
	w.resumeBeats()
	for _, v := range w.d.Judge(w.tickNow(), w.stamps()) {
		w.tally[v.Kind.String()]++
		if w.log != nil {
			w.log("%v %v %+v silence %v unobserved %v %s", v.At-time.Hour, v.Kind, v.Path, v.Silence, v.Unobserved, v.Reason)
		}
		if err := w.checkVerdict(v); err != nil {
			return fmt.Errorf("%v %+v: %w", v.Kind, v.Path, err)
		}
	}
	w.lastTick = w.now
	next := w.tick
	if w.now < w.busy {
		next += w.lateMin + w.upTo(w.lateMax)
	}
	w.at(w.now+next, simEvent{kind: evTick})
	return w.overdue()
}

func (w *simWorld) tickNow() Tick {
	t := Tick{Now: w.now, Kernel: w.kernel}
	if w.kernel && w.reported < len(w.blind) {
		t.Blind = w.blind[len(w.blind)-1]
		w.reported = len(w.blind)
	}
	return t
}

// recordBlindSpan records the time that the observer missed since its last tick.
func (w *simWorld) recordBlindSpan() {
	late := w.tick + w.profile.Interval/2
	if w.now-w.lastTick <= late {
		if w.now >= w.lastLate+w.profile.Period {
			w.lateFrom = 0
		}
		return
	}
	if w.lateFrom == 0 {
		w.lateFrom = w.now
	}
	w.lastLate = w.now
	if !w.kernel || w.frozen > w.lastTick {
		w.blind = append(w.blind, TimeSpan{w.lastTick + late, w.now})
	}
}

// checkVerdict checks a verdict against the simulated state.
func (w *simWorld) checkVerdict(v Verdict) error {
	n := w.find(v.Peer)
	suspected := v.Kind == PathSuspect && w.byPath[v.Path].state == Up && !w.answersElsewhere(w.byPath[v.Path])
	worse := v.Kind == NodeLost || v.Kind == DaemonStalled || suspected || v.Kind == PathLost && v.Reason == ""
	starved := w.now == w.lastLate && w.lastLate-w.lateFrom >= w.profile.Threshold()
	if worse && w.lastLate != 0 && w.now < w.lastLate+w.profile.Period {
		if !starved {
			return fmt.Errorf("within a period of a late tick, %v ago", w.now-w.lastLate)
		}
		w.tally["starved verdicts"]++
	}
	switch v.Kind {
	case NodeLost:
		n.lost, n.stall = true, false
		return w.mayBeLost(n)
	case NodeAlive:
		n.lost = false
		if n.alive == 0 {
			n.alive = w.now
		}
		if silent := w.now - n.recorded - w.unobserved(n.recorded); silent >= w.profile.Threshold() {
			return fmt.Errorf("nothing came for %v", silent)
		}
	case DaemonStalled:
		n.stall = true
		return w.mayBeStalled(n)
	case DaemonAlive:
		n.stall = false
		if w.now < n.stalled && w.now-n.stalledAt > w.profile.Threshold()+w.profile.Period {
			return fmt.Errorf("it was stopped %v ago", w.now-n.stalledAt)
		}
	case NodeRestarted:
		n.reportedRestarts++
	case PathUp, PathSuspect, PathLost:
		return w.checkPathVerdict(v)
	}
	return nil
}

// answersElsewhere reports whether the link's peer has answered on another network long after its last answer there.
func (w *simWorld) answersElsewhere(l *simLink) bool {
	return slices.ContainsFunc(w.links, func(other *simLink) bool {
		return other.owner == l.owner && other.Network != l.Network && other.heard-l.heard > w.profile.SuspectAfter()
	})
}

func (w *simWorld) mayBeLost(n *simNode) error {
	if silent := w.now - n.recorded - w.unobserved(n.recorded); silent < w.profile.Threshold()-time.Millisecond {
		return fmt.Errorf("its silence was observed for %v only", silent)
	}
	for _, l := range w.links {
		if l.owner == n && l.in != 0 && !n.dead && n.stalled <= w.now && n.stalled+w.profile.Threshold() < w.now &&
			w.now-l.in >= w.profile.Threshold() {
			return fmt.Errorf("its heartbeats pass on %+v", l.Path)
		}
	}
	return nil
}

func (w *simWorld) mayBeStalled(n *simNode) error {
	if n.dead && w.now-n.diedAt > w.profile.Threshold() || n.stalledAt != 0 && w.now-n.stalled < w.profile.Threshold() {
		return nil
	}
	for _, l := range w.links {
		if l.owner == n && l.in != 0 && w.now-l.in >= w.profile.Threshold() {
			return fmt.Errorf("its daemon's heartbeats pass on %+v", l.Path)
		}
	}
	return nil
}

func (w *simWorld) checkPathVerdict(v Verdict) error {
	l := w.byPath[v.Path]
	was := l.state
	switch v.Kind {
	case PathUp:
		l.state = Up
		if was != None && w.now-l.gapAt < w.profile.Period {
			return fmt.Errorf("%v after it came back", w.now-l.gapAt)
		}
	case PathSuspect:
		l.state = Suspect
		if was != Up {
			l.gapAt = w.now
		}
	case PathLost:
		l.state = Lost
		all := l.in != 0 && w.now-max(l.in, l.since) >= w.profile.Threshold()+w.profile.Period && l.owner.stalled+w.profile.Threshold() < w.now
		if all && l.slow == 0 && !l.owner.dead && v.Reason == "" {
			return fmt.Errorf("it is clean for %v", w.now-l.in)
		}
	}
	return nil
}

// overdue returns an error if a verdict that is due has not come.
func (w *simWorld) overdue() error {
	for _, n := range w.peers {
		if err := w.nodeOverdue(n); err != nil {
			return fmt.Errorf("node %d: %w", n.number, err)
		}
	}
	for _, l := range w.links {
		oneWay := l.cutIn != l.cutOut && l.loss == 0
		if s := w.d.Path(l.Path); oneWay && s == Up && w.now-max(l.heard, l.since) > w.profile.SuspectAfter()+w.profile.Period+w.tick+w.unobserved(l.heard) &&
			w.now-w.lastLate > 2*w.profile.Period && w.now-w.lastLate > w.profile.SuspectAfter() {
			return fmt.Errorf("%+v: up, and no answer for %v", l.Path, w.now-l.heard)
		}
	}
	return nil
}

func (w *simWorld) nodeOverdue(n *simNode) error {
	p := w.profile
	silent := w.now - n.recorded
	if silent-w.unobserved(n.recorded) < p.Threshold() {
		n.due = 0
	} else if n.due == 0 {
		n.due = w.now
	}
	timely := w.lastLate < n.recorded
	switch {
	case n.due == 0:
	case timely && silent > p.Threshold()+p.Period && !n.lost:
		return fmt.Errorf("silent for %v, and not lost", silent)
	case w.now-n.due > p.Threshold()+2*p.Period+2*(w.tick+w.lateMin+w.lateMax) && w.stopped < n.due && w.frozen < n.due && !n.lost:
		return fmt.Errorf("silent and observed for %v, and not lost", w.now-n.due)
	case n.dead && n.lost && timely:
		w.tally["dead in time"]++
	}
	return w.stallOverdue(n, p.Threshold()+2*p.Period)
}

func (w *simWorld) stallOverdue(n *simNode, limit time.Duration) error {
	stalled := w.now < n.stalled && w.now-n.stalledAt > limit && w.lastLate < n.stalledAt && w.now-n.recorded < w.tick
	if stalled && !n.dead && w.d.Peer(n.number) == Healthy {
		return fmt.Errorf("its daemon is stopped for %v, and not stalled", w.now-n.stalledAt)
	}
	return nil
}

// settled checks the state long after the last fault.
func (w *simWorld) settled() error {
	for _, n := range w.peers {
		want := Healthy
		if n.dead {
			want = Dead
		}
		if got := w.d.Peer(n.number); got != want {
			return fmt.Errorf("node %d is %v in the end, and not %v", n.number, got, want)
		}
		if n.reportedRestarts > n.restarts || n.reportedRestarts < boolInt(n.restarts > 0 && n.alive != 0 && n.alive < n.diedAt) && !n.dead {
			return fmt.Errorf("node %d: told of %d restarts of %d", n.number, n.reportedRestarts, n.restarts)
		}
	}
	for _, l := range w.links {
		if s := w.d.Path(l.Path); !l.owner.dead && (s < Suspect || s != Up && len(w.peers) < 64) {
			return fmt.Errorf("%+v is %v in the end", l.Path, s)
		}
	}
	return nil
}
