package detector

import "time"

// maxFlaps bounds the doubling of the hold-down time, to 32 periods.
const maxFlaps = 6

// pathState is the detector's state of one path.
type pathState struct {
	WatchedPath
	stamp       Stamp
	since       time.Duration // when watching began
	state       State
	stableSince time.Duration // start of the current run without a gap; 0 if none
	flaps       int           // number of recent failures
	ignoreUntil time.Duration // earlier heartbeats precede the peer's carrier loss
	upSince     time.Duration // when the path became Up, or flaps was last decremented
}

func (d *Detector) judgePath(owner *peerState, p *pathState, now time.Duration, grace bool) {
	was := p.state
	v := d.advancePath(p, now, grace && !d.answersElsewhere(owner, p, now))
	if p.state == was {
		return
	}
	v.Path, v.Threshold = p.Path, d.threshold(p)
	switch p.state {
	case Up:
		v.Kind, p.upSince = PathUp, now
	case Lost:
		v.Kind, v.Reason = PathLost, p.reason()
	default:
		v.Kind = PathSuspect
	}
	d.emit(v, owner, now)
}

// answersElsewhere reports whether p is due to become Suspect while its peer has kept answering on another
// network. A stall of this node cannot explain that, so grace would only keep traffic on a dead network.
func (d *Detector) answersElsewhere(owner *peerState, p *pathState, now time.Duration) bool {
	if p.state != Up {
		return false
	}
	if silence, _, _ := d.longerSilence(p, now); silence >= d.threshold(p) {
		return false // it would become Lost
	}
	for _, other := range owner.paths {
		if other.Network == p.Network || other.state != Up {
			continue
		}
		// An answer proves both directions.
		if lead, _ := d.unanswered(p.stamp.Heard, other.stamp.Heard); lead > d.profile.SuspectAfter() {
			return true
		}
	}
	return false
}

// advancePath moves the path to its next state and returns the silence that caused it.
func (d *Detector) advancePath(p *pathState, now time.Duration, grace bool) Verdict {
	silence, unobserved, proven := d.longerSilence(p, now)
	fresh := proven && silence <= d.profile.SuspectAfter()
	next := p.state
	switch {
	case p.Down != "", p.peerLostCarrier():
		next, fresh = Lost, false
	case silence >= d.threshold(p):
		next = Lost
	case fresh:
		next = d.recoveredState(p, now)
	case p.state == Up || p.state == Lost && proven:
		next = Suspect
	}
	if grace && next < p.state && !p.reportedDown() {
		next = p.state
	}
	if fresh || !grace || p.reportedDown() {
		d.countFlaps(p, next, fresh, now)
	}
	p.state = next
	return Verdict{Silence: silence, Unobserved: unobserved}
}

func (p *pathState) peerLostCarrier() bool {
	return p.ignoreUntil != 0 && min(p.stamp.Seen, p.stamp.Heard) <= p.ignoreUntil
}

// reportedDown reports whether either end has reported the link down, in which case grace does not
// apply.
func (p *pathState) reportedDown() bool { return p.Down != "" || p.peerLostCarrier() }

func (p *pathState) reason() string {
	if p.Down == "" && p.peerLostCarrier() {
		return "the peer has no carrier"
	}
	return p.Down
}

// longerSilence returns the longer silence of the two directions, and whether both ever worked.
func (d *Detector) longerSilence(p *pathState, now time.Duration) (silence, unobserved time.Duration, proven bool) {
	silence, unobserved = d.silence(max(p.stamp.Seen, p.since), now)
	if !d.enabled(ruleBothWays) {
		return silence, unobserved, p.stamp.Seen != 0
	}
	if unheard, u := d.unanswered(max(p.stamp.Heard, p.since), now); unheard > silence {
		silence, unobserved = unheard, u
	}
	return silence, unobserved, p.stamp.Seen != 0 && p.stamp.Heard != 0
}

// recoveredState returns the state of a path on which heartbeats pass. A path that had failed stays
// Suspect for the hold-down time.
func (d *Detector) recoveredState(p *pathState, now time.Duration) State {
	if p.state == Unproven || p.state == Up || !d.enabled(ruleHoldDown) {
		return Up
	}
	if p.stableSince != 0 {
		if steady, _ := d.silence(p.stableSince, now); steady >= d.holdDown(p) {
			return Up
		}
	}
	return Suspect
}

// holdDown returns how long heartbeats have to pass before the path is Up again.
func (d *Detector) holdDown(p *pathState) time.Duration {
	return d.profile.Period << max(min(p.flaps, maxFlaps)-1, 0)
}

// countFlaps updates the path's failure count and the start of its run without a gap.
func (d *Detector) countFlaps(p *pathState, next State, fresh bool, now time.Duration) {
	switch {
	case !fresh && (p.stableSince != 0 || p.state == Up) && next != Up:
		p.stableSince = 0
		p.flaps = min(p.flaps+1, maxFlaps)
	case fresh && p.stableSince == 0:
		p.stableSince = now
	}
	if next == Up && p.state == Up && p.flaps > 0 && now-p.upSince >= max(4*d.holdDown(p), 2*d.profile.Threshold()) {
		p.flaps--
		p.upSince = now
	}
}
