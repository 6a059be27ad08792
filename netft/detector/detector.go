package detector

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Options configure a Detector.
type Options struct {
	Profile Profile
	// Tick is how often Judge is called; 0 is the profile's.
	Tick time.Duration
}

// Detector is the failure detector. See the package comment for the caller's duties.
type Detector struct {
	profile  Profile
	stalls   stallTracker
	paths    map[Path]*pathState
	peers    []*peerState // sorted by number
	byNumber map[uint16]*peerState
	disabled detectionRule // set only by the simulation
	out      []Verdict
}

// detectionRule is a set of rules. The simulation disables each in turn to prove that it notices.
type detectionRule uint16

const (
	ruleGrace      detectionRule = 1 << iota // no state worsens just after a late tick
	ruleUnobserved                           // unobserved time is not silence
	ruleDaemon                               // answers do not prove a live daemon
	ruleBothWays                             // a path must work in both directions
	ruleHoldDown                             // a failed path must be stable before reuse
	ruleAllPaths                             // a node is alive while any path works
	ruleBounded                              // grace ends even if every tick is late
	ruleKeepSeen                             // removing a path keeps the last-seen time
)

func (d *Detector) enabled(r detectionRule) bool { return d.disabled&r == 0 }

// New returns a Detector without peers.
func New(o Options) (*Detector, error) {
	if err := o.Profile.Validate(); err != nil {
		return nil, err
	}
	if o.Tick == 0 {
		o.Tick = o.Profile.Tick()
	}
	if o.Tick < 0 || o.Tick > o.Profile.Period {
		return nil, fmt.Errorf("%w: a tick of %v: give more than 0, at most the period, %v", ErrProfile, o.Tick, o.Profile.Period)
	}
	return &Detector{
		profile: o.Profile,
		stalls: stallTracker{
			period: o.Profile.Period, limit: o.Profile.Threshold(),
			late: o.Tick + o.Profile.Interval/2,
		},
		paths: map[Path]*pathState{}, byNumber: map[uint16]*peerState{},
	}, nil
}

// Watch replaces the monitored peers and paths. Those that stay keep their state. A path to an
// unlisted peer is ignored.
func (d *Detector) Watch(now time.Duration, peers []uint16, paths []WatchedPath) {
	known := make(map[uint16]*peerState, len(peers))
	d.peers = d.peers[:0]
	for _, number := range peers {
		p := d.byNumber[number]
		if p == nil {
			p = &peerState{number: number, since: now}
		}
		if known[number] == nil {
			p.paths, known[number] = nil, p
			d.peers = append(d.peers, p)
		}
	}
	slices.SortFunc(d.peers, func(a, b *peerState) int { return cmp.Compare(a.number, b.number) })
	d.byNumber = known
	if d.stalls.last == 0 {
		d.stalls.last = now
	}
	d.watchPaths(now, paths)
}

func (d *Detector) watchPaths(now time.Duration, paths []WatchedPath) {
	before := d.paths
	d.paths = make(map[Path]*pathState, len(paths))
	for _, w := range paths {
		owner := d.byNumber[w.Peer]
		if owner == nil || d.paths[w.Path] != nil {
			continue
		}
		p := before[w.Path]
		if p == nil {
			p = &pathState{stamp: Stamp{Path: w.Path}, since: now, state: Unproven}
		}
		p.WatchedPath = w
		d.paths[w.Path] = p
		owner.paths = append(owner.paths, p)
	}
	for _, p := range d.peers {
		slices.SortFunc(p.paths, func(a, b *pathState) int {
			return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Family, b.Family))
		})
		p.indexNetworks()
	}
}

// Judge evaluates the current stamps and returns the state changes, causes before consequences.
// Stamps of paths that are not watched are ignored.
func (d *Detector) Judge(t Tick, stamps []Stamp) []Verdict {
	grace := d.stalls.recordTick(t, d.enabled(ruleBounded)) && d.enabled(ruleGrace)
	for i := range stamps {
		if p := d.paths[stamps[i].Path]; p != nil {
			d.applyStamp(p, &stamps[i], t.Now)
		}
	}
	for _, g := range t.CarrierLosses {
		d.applyCarrierLoss(g, t.Now)
	}
	for _, p := range d.peers {
		d.judge(p, t.Now, grace)
	}
	out := d.out
	d.out = nil
	return out
}

// applyStamp updates a path and its peer from a stamp.
func (d *Detector) applyStamp(p *pathState, s *Stamp, now time.Duration) {
	have := &p.stamp
	have.Seen, have.Heard = max(have.Seen, min(s.Seen, now)), max(have.Heard, min(s.Heard, now))
	have.Daemon, have.Gaps = max(have.Daemon, min(s.Daemon, now)), s.Gaps
	have.Incarnation = max(have.Incarnation, s.Incarnation)
	owner := d.byNumber[p.Peer]
	owner.seen, owner.daemon = max(owner.seen, have.Seen), max(owner.daemon, have.Daemon)
	if !d.enabled(ruleDaemon) {
		owner.daemon = owner.seen
	}
	if have.Incarnation > owner.incarnation {
		before := owner.incarnation
		owner.incarnation = have.Incarnation
		if before != 0 {
			d.emit(Verdict{Kind: NodeRestarted, Path: Path{Peer: p.Peer}}, owner, now)
		}
	}
}

// applyCarrierLoss makes a peer's paths on one network Lost until heartbeats arrive that it sent
// after its notice. Half of SuspectAfter is allowed for those that were already in transit.
func (d *Detector) applyCarrierLoss(g CarrierLoss, now time.Duration) {
	if p := d.byNumber[g.Peer]; p != nil {
		for _, path := range p.paths {
			if path.Network == g.Network {
				path.ignoreUntil = now + d.profile.SuspectAfter()/2
			}
		}
	}
}

// judge updates the states of a peer's paths, networks, node and daemon, in this order.
func (d *Detector) judge(p *peerState, now time.Duration, grace bool) {
	for _, path := range p.paths {
		d.judgePath(p, path, now, grace)
	}
	for i := range p.networks {
		d.judgeNetwork(p, &p.networks[i], now)
	}
	d.judgeNode(p, now, grace)
	d.judgeDaemon(p, now, grace)
}

func (d *Detector) judgeNetwork(p *peerState, n *networkState, now time.Duration) {
	was := n.state
	n.state = p.best(n.number)
	switch {
	case n.state == Up && was != Up:
		d.emit(Verdict{Kind: NetworkUp, Path: Path{Peer: p.number, Network: n.number}}, p, now)
	case n.state != Up && was == Up:
		d.emit(Verdict{Kind: NetworkDown, Path: Path{Peer: p.number, Network: n.number}}, p, now)
	}
}

func (d *Detector) judgeNode(p *peerState, now time.Duration, grace bool) {
	seen := p.seen
	if !d.enabled(ruleKeepSeen) {
		seen = p.seenNow()
	}
	silence, unobserved := d.silence(max(seen, p.since), now)
	threshold := d.nodeThreshold(p)
	v := Verdict{Path: Path{Peer: p.number}, Silence: silence, Unobserved: unobserved, Threshold: threshold}
	silent := silence >= threshold
	if !d.enabled(ruleAllPaths) {
		silent = silent || p.anyLost()
	}
	switch {
	case silent && p.node != Lost && !grace:
		p.node, v.Kind = Lost, NodeLost
	case !silent && seen != 0 && p.node != Up:
		p.node, v.Kind = Up, NodeAlive
	default:
		return
	}
	d.emit(v, p, now)
}

func (d *Detector) judgeDaemon(p *peerState, now time.Duration, grace bool) {
	if p.node != Up {
		p.daemonState = Unproven
		return
	}
	silence, unobserved := d.silence(max(p.daemon, p.since), now)
	threshold := d.profile.Threshold()
	v := Verdict{Path: Path{Peer: p.number}, Silence: silence, Unobserved: unobserved, Threshold: threshold}
	stalled := silence >= threshold
	if quiet, _ := d.silence(p.seen, now); stalled && quiet > d.profile.SuspectAfter() {
		return // the node may be dying
	}
	switch {
	case stalled && p.daemonState != Lost && !grace:
		p.daemonState, v.Kind = Lost, DaemonStalled
	case !stalled && p.daemon != 0 && p.daemonState != Up:
		p.daemonState, v.Kind = Up, DaemonAlive
	default:
		return
	}
	d.emit(v, p, now)
}

// nodeThreshold returns the longest threshold among the peer's paths that are not down.
func (d *Detector) nodeThreshold(p *peerState) time.Duration {
	threshold := d.profile.Threshold()
	for _, path := range p.paths {
		if path.Down == "" {
			threshold = max(threshold, d.threshold(path))
		}
	}
	return threshold
}

func (d *Detector) threshold(p *pathState) time.Duration {
	if p.Routed {
		return d.profile.RoutedThreshold()
	}
	return d.profile.Threshold()
}

// silence splits the time between from and now into its observed and unobserved parts.
func (d *Detector) silence(from, now time.Duration) (silence, unobserved time.Duration) {
	return d.subtractSpans(d.stalls.unseen, from, now)
}

// unanswered works like silence, but also discounts the time in which this node sent no beats.
func (d *Detector) unanswered(from, now time.Duration) (unheard, unobserved time.Duration) {
	return d.subtractSpans(d.stalls.unsent, from, now)
}

func (d *Detector) subtractSpans(blind spanList, from, now time.Duration) (observed, unobserved time.Duration) {
	raw := max(now-from, 0)
	if raw == 0 || !d.enabled(ruleUnobserved) {
		return raw, 0
	}
	unobserved = blind.within(from, now)
	return raw - unobserved, unobserved
}

func (d *Detector) emit(v Verdict, p *peerState, now time.Duration) {
	v.At, v.Incarnation = now, p.incarnation
	v.Evidence = make([]Evidence, 0, len(p.paths))
	for _, path := range p.paths {
		e := Evidence{Stamp: path.stamp, State: path.state, Threshold: d.threshold(path), Down: path.Down}
		e.Silence, _ = d.silence(max(e.Seen, path.since), now)
		e.Unheard, _ = d.unanswered(max(e.Heard, path.since), now)
		v.Evidence = append(v.Evidence, e)
	}
	d.out = append(d.out, v)
}

// Path returns the state of a path.
func (d *Detector) Path(p Path) State {
	if path := d.paths[p]; path != nil {
		return path.state
	}
	return None
}

// Peer returns the health of a peer, or Unknown if it is not watched.
func (d *Detector) Peer(number uint16) Health {
	p := d.byNumber[number]
	switch {
	case p == nil, p.node == None:
		return Unknown
	case p.node == Lost:
		return Dead
	case p.daemonState == Lost:
		return Stalled
	case p.daemonState == Up:
		return Healthy
	}
	return Unknown
}
