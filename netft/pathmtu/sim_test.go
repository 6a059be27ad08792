package pathmtu

import (
	"cmp"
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
)

// phase is the behaviour of the simulated path for a while.
type phase struct {
	limit     int  // the largest packet that passes
	silent    bool // nothing is answered: the path is down, or the peer's daemon is stalled
	truncates bool // a packet above the limit is cut instead of dropped
	oddOneOut int  // if not 0, full-size probes in bursts of two get the opposite treatment this often
	replays   bool // old answers arrive again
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
	passes := probe.Size <= ph.limit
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
	slices.SortStableFunc(s.inFlight, func(a, b answer) int { return cmp.Compare(a.at, b.at) })
	for len(s.inFlight) > 0 && s.inFlight[0].at <= s.now {
		s.p.Answer(s.inFlight[0].ID, s.inFlight[0].Size)
		s.inFlight = s.inFlight[1:]
	}
	if old := len(s.recorded) - 20; ph.replays && old > 0 {
		probe := s.recorded[s.r.IntN(old)]
		s.p.Answer(probe.ID, probe.Size)
	}
	for _, probe := range s.p.Next(s.now, nil) {
		s.carry(ph, probe, odd)
	}
}

// check compares the verdict with the path, which has been in the phase for elapsed.
func (s *simPath) check(ph phase, before Result, elapsed time.Duration) error {
	got := s.p.Result()
	switch {
	case ph.silent:
		if got.State != before.State {
			return fmt.Errorf("silence has changed the verdict from %+v to %+v", before, got)
		}
	case ph.limit == s.size:
		if got.State != Passes && (before.State == Passes || elapsed > passWithin) {
			return fmt.Errorf("a sound path is %+v", got)
		}
	case got.State != Blocked && (before.State == Blocked || elapsed > blockWithin):
		return fmt.Errorf("a black hole is %+v", got)
	case elapsed > searchWithin && got.Largest != ph.limit:
		return fmt.Errorf("the search has found %d", got.Largest)
	}
	return nil
}

func simulate(seed uint64, disabled rule) error {
	s := &simPath{r: rand.New(rand.NewPCG(seed, 1)), now: time.Hour}
	s.size = []int{1500, 4000, 9000}[s.r.IntN(3)]
	s.p = New(s.size, simInterval, s.now)
	s.p.disabled = disabled
	for range 5 {
		ph, before, fulls := s.drawPhase(), s.p.Result(), s.fulls
		for elapsed := simTick; elapsed <= phaseLength; elapsed += simTick {
			s.tick(ph, elapsed > passWithin && elapsed < phaseLength-passWithin)
			if err := s.check(ph, before, elapsed); err != nil {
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
