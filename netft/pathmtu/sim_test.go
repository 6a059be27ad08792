package pathmtu

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"lunar/internal/seeds"
)

const (
	simSeeds    = 300
	simInterval = 100 * time.Millisecond
	simTick     = simInterval / 8
	phaseLength = 30 * time.Second
	// A black hole must be found well within the shortest lease.
	blockWithin  = 6 * simInterval
	passWithin   = 20 * simInterval
	searchWithin = 25 * time.Second // the rest of one search, and a whole one

	relapseSeeds   = 30
	maxReturns     = 3 // to a path that loses half of the large packets
	longestBackOff = 35 * time.Second
	forgivenWithin = 6 * time.Minute
)

// phase is the behaviour of the simulated path for a while.
type phase struct {
	limit     int  // the largest packet that passes
	silent    bool // nothing is answered: the path is down, or the peer's daemon is stalled
	truncates bool // a packet above the limit is cut instead of dropped
	oddOneOut int  // if not 0, full-size probes in bursts of two get the opposite treatment this often
	replays   bool // old answers arrive again
	partial   bool // half of the packets above the limit pass
}

type answer struct {
	at time.Duration
	Probe
}

type simPath struct {
	r        *rand.Rand
	p        *Prober
	size     int
	now      time.Duration
	inFlight []answer
	recorded []Probe
	fulls    int // full-size probes sent
	returns  int // from Blocked to Passes
}

func (s *simPath) drawPhase() phase {
	ph := phase{limit: s.size, silent: s.r.IntN(5) == 0, truncates: s.r.IntN(4) == 0, replays: s.r.IntN(3) == 0}
	if s.r.IntN(2) == 0 {
		ph.limit = 1280 + s.r.IntN(s.size-1280)
	}
	if s.r.IntN(3) == 0 {
		ph.oddOneOut = 20 + s.r.IntN(20)
	}
	return ph
}

// carry sends a probe and schedules its answer. odd says whether the exceptions of the phase apply.
func (s *simPath) carry(ph phase, probe Probe, odd bool) {
	passes := probe.Size <= ph.limit || ph.partial && s.r.IntN(2) == 0
	if probe.Size == s.size {
		s.fulls++
		if odd && ph.oddOneOut != 0 && s.fulls%ph.oddOneOut < 2 {
			passes = !passes
		}
	}
	if !passes && ph.truncates {
		probe.Size = min(ph.limit, probe.Size-1)
		passes = true
	}
	if !passes || ph.silent {
		return
	}
	for range 1 + s.r.IntN(8)/7 { // some arrive twice; the random delay reorders them
		s.inFlight = append(s.inFlight, answer{s.now + time.Duration(s.r.Int64N(int64(3*simTick))), probe})
	}
	s.recorded = append(s.recorded, probe)
}

func (s *simPath) tick(ph phase, odd bool) {
	s.now += simTick
	before := s.p.Result().State
	slices.SortStableFunc(s.inFlight, func(a, b answer) int { return cmp.Compare(a.at, b.at) })
	for len(s.inFlight) > 0 && s.inFlight[0].at <= s.now {
		s.p.Answer(s.inFlight[0].ID, s.inFlight[0].Size)
		s.inFlight = s.inFlight[1:]
	}
	if old := len(s.recorded) - 20; ph.replays && old > 0 {
		probe := s.recorded[s.r.IntN(old)]
		s.p.Answer(probe.ID, probe.Size)
	}
	if before == Blocked && s.p.Result().State == Passes {
		s.returns++
	}
	for _, probe := range s.p.Next(s.now, nil) {
		s.carry(ph, probe, odd)
	}
}

// check compares the verdict with the path, which has been in the phase for elapsed.
func (s *simPath) check(ph phase, before Result, elapsed, holdDown time.Duration) error {
	got := s.p.Result()
	switch {
	case ph.silent:
		if got.State != before.State {
			return fmt.Errorf("silence has changed the verdict from %+v to %+v", before, got)
		}
	case ph.limit == s.size:
		if got.State != Passes && (before.State == Passes || elapsed > holdDown) {
			return fmt.Errorf("a sound path is %+v", got)
		}
	case got.State != Blocked && (before.State == Blocked || elapsed > blockWithin):
		return fmt.Errorf("a black hole is %+v", got)
	case elapsed > searchWithin && got.Largest != ph.limit:
		return fmt.Errorf("the search has found %d", got.Largest)
	}
	return nil
}

func newSimPath(seed uint64, disabled rule) *simPath {
	s := &simPath{r: rand.New(rand.NewPCG(seed, 1)), now: time.Hour}
	s.size = []int{1500, 4000, 9000}[s.r.IntN(3)]
	s.p = New(s.size, simInterval, s.now)
	s.p.disabled = disabled
	return s
}

func simulate(seed uint64, disabled rule) error {
	s := newSimPath(seed, disabled)
	for range 5 {
		ph, before, fulls := s.drawPhase(), s.p.Result(), s.fulls
		holdDown := passWithin << s.returns
		for elapsed := simTick; elapsed <= phaseLength; elapsed += simTick {
			s.tick(ph, elapsed > holdDown && elapsed < phaseLength-passWithin)
			if err := s.check(ph, before, elapsed, holdDown); err != nil {
				return fmt.Errorf("%v into %+v: %w", elapsed, ph, err)
			}
		}
		steady := int(phaseLength / (2 * simInterval))
		if sent := s.fulls - fulls; sent > 4*steady || !ph.silent && sent > 3*steady/2 {
			return fmt.Errorf("%d full-size probes in %+v", sent, ph)
		}
	}
	return nil
}

// run keeps the path in a phase for a while, and returns the verdict.
func (s *simPath) run(ph phase, length time.Duration) State {
	for end := s.now + length; s.now < end; {
		s.tick(ph, false)
	}
	return s.p.Result().State
}

// simulateRelapses takes a path through a partial black hole, a series of whole ones, and a last one
// after a long time.
func simulateRelapses(seed uint64, disabled rule) error {
	s := newSimPath(seed, disabled)
	sound, hole := phase{limit: s.size}, phase{limit: 1280}
	s.run(phase{limit: 1280, partial: true}, 5*time.Minute)
	if s.returns > maxReturns {
		return fmt.Errorf("a partial black hole has passed %d times", s.returns)
	}
	for i := range 8 {
		if s.run(hole, time.Second) != Blocked || s.run(sound, longestBackOff) != Passes {
			return fmt.Errorf("after relapse %d, a sound path is %+v", i, s.p.Result())
		}
	}
	if s.run(hole, time.Second) != Blocked || s.run(sound, longestBackOff/2) != Blocked {
		return errors.New("short clean periods have ended the back-off")
	}
	s.run(sound, forgivenWithin)
	if s.run(hole, time.Second) != Blocked || s.run(sound, passWithin) != Passes {
		return errors.New("old relapses still delay the path")
	}
	return nil
}

func TestRelapses(t *testing.T) {
	for _, seed := range seeds.List(t, relapseSeeds) {
		if err := simulateRelapses(seed, 0); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
}

func TestRelapseMutants(t *testing.T) {
	for name, disabled := range map[string]rule{"back-off": ruleBackOff, "bound": ruleBounded, "reset": ruleForgive} {
		fails := func(seed uint64) bool { return simulateRelapses(seed, disabled) != nil }
		if !slices.ContainsFunc(seeds.Fixed(relapseSeeds), fails) {
			t.Errorf("no seed fails without the rule %q", name)
		}
	}
}

// TestSimulation takes a path through black holes, outages, loss, reordering and replays.
func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, simSeeds) {
		if err := simulate(seed, 0); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
}

// TestMutants disables one rule at a time and expects the simulation to fail.
func TestMutants(t *testing.T) {
	for name, disabled := range map[string]rule{
		"control probes": ruleControl, "patience": rulePatience, "hold-down": ruleHoldDown, "same size": ruleSameSize,
		"newer answers": ruleNewer, "repeated search": ruleResearch,
	} {
		if !slices.ContainsFunc(seeds.Fixed(simSeeds), func(seed uint64) bool { return simulate(seed, disabled) != nil }) {
			t.Errorf("no seed fails without the rule %q", name)
		}
	}
}

func TestAnswersToAnEarlierProberAreIgnored(t *testing.T) {
	old := New(1500, simInterval, time.Hour).Next(time.Hour, nil)[0]
	p := New(1500, simInterval, time.Hour+simTick)
	p.Next(time.Hour+simTick, nil)
	p.Answer(old.ID, old.Size)
	if got := p.Result(); got.State != Unknown {
		t.Fatalf("%+v", got)
	}
}
