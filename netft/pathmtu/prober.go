package pathmtu

import "time"

// The range of probe sizes in bytes, IP header included. A control probe has MinSize.
const (
	MinSize = 128
	MaxSize = 65535
)

const (
	// blockAfter is the number of control answers without a full-size one that make a path Blocked.
	blockAfter = 4
	// passAfter is the number of consecutive full-size answers that end Blocked.
	passAfter = 5
	// maxDoublings bounds how often relapses double passAfter.
	maxDoublings = 5
	// forgiveAfter is the number of full-size answers after the end of Blocked that cancel the doubling.
	forgiveAfter = 1500
	// trialControls is the number of control answers after which the search gives up on a size.
	trialControls = 2
)

// State says whether a path carries full-size packets.
type State uint8

// The states.
const (
	Unknown State = iota // not probed, or no probe was answered yet
	Passes
	Blocked // small packets pass, and full-size ones do not
)

// Result is what the probes have shown. Sizes are in bytes, IP header included.
type Result struct {
	State State
	Size  int // of a full-size probe
	// Largest is the largest size that passes on a Blocked path. It is 0 until the first search ends.
	Largest int
}

// Probe is a packet to send. Its answer must repeat the ID and have the same size.
type Probe struct {
	ID   uint64
	Size int
}

// The probes of one round, in the order of sending. An ID holds the round and the kind.
const (
	fullProbe = iota
	trialProbe
	controlProbe
	probeKinds
)

// rule is a set of rules. The simulation disables each in turn to prove that it notices.
type rule uint16

const (
	ruleControl  rule = 1 << iota // only answered control probes count against a path
	rulePatience                  // a single lost probe does not block a path
	ruleHoldDown                  // a single answer does not unblock a path
	ruleSameSize                  // an answer counts only with the size of its probe
	ruleNewer                     // a repeated or replayed answer does not count
	ruleResearch                  // the search repeats
	ruleBackOff                   // each relapse doubles the answers that unblock a path
	ruleBounded                   // the doubling ends
	ruleForgive                   // a long time without a relapse cancels the doubling
)

// Prober judges one path.
type Prober struct {
	result   Result
	interval time.Duration
	firstID  uint64
	disabled rule // set only by the simulation

	round       uint64 // the latest one sent, from 1
	sentAt      time.Duration
	waiting     bool   // no full-size answer has arrived since sentAt
	lastFull    uint64 // the latest round whose full-size probe was answered
	lastControl uint64
	misses      int // control answers since the last full-size answer
	streak      int // consecutive rounds with a full-size answer
	doublings   int // of passAfter, for the present or next time that the path is Blocked
	passed      int // full-size answers since the path was last Blocked, up to forgiveAfter
	search      sizeSearch
}

// sizeSearch is a binary search between a size that passes and one that does not.
type sizeSearch struct {
	passes, fails int
	firstRound    uint64 // in which the present size was tried
	controls      int    // answered since firstRound
}

func (s *sizeSearch) trial() int { return (s.passes + s.fails) / 2 }

// New returns a Prober for packets of size bytes, which it limits to the range of probe sizes.
// interval is the time between two heartbeats. IDs begin above now in nanoseconds and rise far more
// slowly than the clock, so a later Prober of the same path never repeats one.
func New(size int, interval, now time.Duration) *Prober {
	return &Prober{result: Result{Size: min(max(size, MinSize), MaxSize)}, interval: interval, firstID: uint64(now)}
}

// Result returns the present verdict.
func (p *Prober) Result() Result { return p.result }

func (p *Prober) enabled(r rule) bool { return p.disabled&r == 0 }

// Next appends the probes that are due to out.
func (p *Prober) Next(now time.Duration, out []Probe) []Probe {
	pause := 2 * p.interval
	if p.waiting && p.result.Largest == 0 {
		pause = p.interval / 2
	}
	if p.round > 0 && now-p.sentAt < pause {
		return out
	}
	if p.waiting && !p.enabled(ruleControl) {
		p.countMiss()
	}
	p.round++
	id := p.firstID + p.round*probeKinds
	out = append(out, Probe{id + fullProbe, p.result.Size})
	if p.result.State == Blocked {
		out = append(out, Probe{id + trialProbe, p.search.trial()})
	}
	if p.waiting || p.result.State == Blocked {
		out = append(out, Probe{id + controlProbe, MinSize})
	}
	p.sentAt = now
	p.waiting = true
	return out
}

// Answer records an answer of size bytes. It ignores one that matches no probe.
func (p *Prober) Answer(id uint64, size int) {
	round, kind := (id-p.firstID)/probeKinds, (id-p.firstID)%probeKinds
	if id < p.firstID || round == 0 || round > p.round {
		return
	}
	newer := func(than uint64) bool { return round > than || !p.enabled(ruleNewer) }
	hasSize := func(want int) bool { return size == want || !p.enabled(ruleSameSize) }
	searching := p.result.State == Blocked && round >= p.search.firstRound
	switch {
	case kind == fullProbe && hasSize(p.result.Size) && newer(p.lastFull):
		p.fullAnswered(round)
	case kind == trialProbe && searching && hasSize(p.search.trial()):
		p.narrow(p.search.trial(), p.search.fails)
	case kind == controlProbe && newer(p.lastControl):
		p.lastControl = round
		if searching {
			p.trialMissed()
		}
		if newer(p.lastFull) {
			p.countMiss()
		}
	}
}

func (p *Prober) fullAnswered(round uint64) {
	if round != p.lastFull+1 {
		p.streak = 0
	}
	p.streak++
	p.lastFull = round
	p.misses = 0
	p.waiting = false
	if p.result.State == Blocked {
		if p.streak < passAfter<<p.doublings && p.enabled(ruleHoldDown) {
			return
		}
		p.backOff()
	}
	p.result = Result{State: Passes, Size: p.result.Size}
	p.passed = min(p.passed+1, forgiveAfter)
	if p.passed == forgiveAfter && p.enabled(ruleForgive) {
		p.doublings = 0
	}
}

// backOff raises the streak that will end a relapse. A path that loses only some full-size packets
// produces short streaks by chance.
func (p *Prober) backOff() {
	p.passed = 0
	if p.enabled(ruleBackOff) && (p.doublings < maxDoublings || !p.enabled(ruleBounded)) {
		p.doublings++
	}
}

func (p *Prober) countMiss() {
	p.misses++
	if p.result.State != Blocked && (p.misses >= blockAfter || !p.enabled(rulePatience)) {
		p.result.State = Blocked
		p.search = sizeSearch{passes: MinSize, fails: p.result.Size, firstRound: p.round + 1}
	}
}

func (p *Prober) trialMissed() {
	p.search.controls++
	if p.search.controls >= trialControls {
		p.narrow(p.search.passes, p.search.trial())
	}
}

// narrow continues the search between new bounds. When they meet, it publishes the size and begins
// again.
func (p *Prober) narrow(passes, fails int) {
	if fails-passes <= 1 {
		p.result.Largest = passes
		if p.enabled(ruleResearch) {
			passes, fails = MinSize, p.result.Size
		}
	}
	p.search = sizeSearch{passes: passes, fails: fails, firstRound: p.round + 1}
}
