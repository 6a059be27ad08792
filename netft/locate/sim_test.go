package locate

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"lunar/internal/seeds"
)

const (
	simSeeds    = 300
	simTick     = Pause / 10
	phaseLength = 12 * Pause
	settleTime  = (maxUnanswered + 5) * Pause
)

type answer struct {
	Query
	from Location
}

// simPeer is the true state of a peer.
type simPeer struct {
	number   uint16
	at       []Location    // where it answers; empty if it is dead
	missing  time.Duration // since when heartbeats do not reach it; 0 if they do
	queried  time.Duration
	reported Location // what a caller knows who looks only after a change
}

type simWorld struct {
	r        *rand.Rand
	f        Finder
	now      time.Duration
	peers    []*simPeer
	inFlight []answer
	recorded []answer
}

// change moves, kills and revives peers, and lets heartbeats reach some of them.
func (w *simWorld) change() {
	var missing []uint16
	for _, p := range w.peers {
		p.at = nil
		for link := range 3 {
			if w.r.IntN(2) == 0 {
				p.at = append(p.at, Location{link + 1, netip.AddrFrom4([4]byte{10, byte(w.r.IntN(2)), 0, byte(p.number)})})
			}
		}
		if w.r.IntN(4) == 0 {
			p.missing = 0
			p.reported = Location{}
			continue
		}
		if p.missing == 0 {
			p.missing = w.now
		}
		missing = append(missing, p.number)
	}
	w.f.Want(w.now, missing)
}

// tick delivers the answers in any order, replays an old one, and sends the queries. A link loses at
// most two answers in a row.
func (w *simWorld) tick() error {
	w.now += simTick
	if old := len(w.recorded) - 30; old > 0 {
		w.inFlight = append(w.inFlight, w.recorded[w.r.IntN(old)])
	}
	w.r.Shuffle(len(w.inFlight), func(i, j int) { w.inFlight[i], w.inFlight[j] = w.inFlight[j], w.inFlight[i] })
	queries, changed := w.f.Next(w.now)
	for _, a := range w.inFlight {
		changed = w.f.Answer(a.Query, a.from) || changed
	}
	w.inFlight = nil
	for _, p := range w.peers {
		if changed {
			p.reported, _ = w.f.Found(p.number)
		}
	}
	for _, q := range queries {
		p := w.peers[q.Peer-1]
		if p.missing == 0 || w.now-max(p.missing, p.queried) < Pause {
			return errors.New("a query has come too early")
		}
		p.queried = w.now
		for _, from := range p.at {
			if (int(w.now/Pause)+from.Interface)%7 >= 2 {
				w.inFlight = append(w.inFlight, answer{q, from})
				w.recorded = append(w.recorded, answer{q, from})
			}
		}
	}
	return nil
}

// phase runs until the next change. Once it has settled, each missing peer that lives must stay at one
// of its true locations, and no other peer may have one.
func (w *simWorld) phase() error {
	settled := map[uint16]Location{}
	for elapsed := simTick; elapsed <= phaseLength; elapsed += simTick {
		if err := w.tick(); err != nil {
			return err
		}
		for _, p := range w.peers {
			if elapsed <= settleTime {
				settled[p.number] = p.reported
				continue
			}
			findable := p.missing != 0 && len(p.at) > 0
			if p.reported != settled[p.number] || findable && !slices.Contains(p.at, p.reported) ||
				!findable && p.reported != (Location{}) {
				return fmt.Errorf("%v after the change: %+v, settled at %v", elapsed, p, settled[p.number])
			}
		}
	}
	return nil
}

func simulate(seed uint64, disabled rule) error {
	w := &simWorld{r: rand.New(rand.NewPCG(seed, 1)), f: Finder{disabled: disabled}, now: time.Hour}
	for i := range 1 + w.r.IntN(3) {
		w.peers = append(w.peers, &simPeer{number: uint16(i + 1)})
	}
	for range 8 {
		w.change()
		if err := w.phase(); err != nil {
			return err
		}
	}
	return nil
}

// TestSimulation moves peers between links and addresses, under loss, reordering and replays.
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
		"delay": ruleDelay, "latest query": ruleLatest, "sticky location": ruleSticky, "expiry": ruleExpiry,
	} {
		if !slices.ContainsFunc(seeds.Fixed(simSeeds), func(seed uint64) bool { return simulate(seed, disabled) != nil }) {
			t.Errorf("no seed fails without the rule %q", name)
		}
	}
}
