package lease

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/fence/guard"
	"lunar/internal/seeds"
)

// The rules that the simulation checks.
var (
	errLateGuard    = errors.New("I/O may outlast the moment at which others take its incarnation for dead")
	errMixedIO      = errors.New("I/O of a lost session goes on under the next")
	errNeedlessKill = errors.New("the guard kills a node that could have stopped in time")
	errNeedlessStop = errors.New("I/O stops under a valid session")
	errNotResumed   = errors.New("I/O does not resume")
)

const (
	simTick   = 10 * time.Millisecond
	simTTL    = 2 * time.Second
	simFaulty = 20 * time.Second
	simCalm   = 8 * time.Second
	// simLag bounds the delay of a goroutine's wake-up, and the time that a healthy LUN takes for an I/O.
	simLag = 60 * time.Millisecond
)

// simRules changes one decision for a mutant. The zero value is the product.
type simRules struct {
	choose        func(deadlineFacts) ioStep
	noDrain       bool // I/O resumes without waiting for that of the lost session
	guardUnfrozen bool // the guard follows the next session during a drain
	fullTTL       bool // the session allows nothing for the rates of clocks
	noGrace       bool // the guard does not wait for the unmount of a file system that is shut down
	graceForAll   bool // it also waits for a file system that writes during its unmount
	graceOutlives bool // a renewal does not end the grace period
}

// simNode runs a real ioDeadline on a simulated clock, with its callbacks, wake-ups and choices. The
// session, the guard, the I/O and the drain of incarnations.go are modelled.
type simNode struct {
	rules simRules
	rng   *rand.Rand
	logf  func(format string, args ...any)
	now   time.Duration
	calm  bool // no more faults
	ext4  bool // the file system writes during its unmount, even after a shutdown

	lastIncarnation uint64
	deadAt          map[uint64]time.Duration // by incarnation: from when others may take it for dead
	cutOffUntil     time.Duration            // the database does not answer
	hungUntil       time.Duration            // the LUN does not answer

	simProcess
}

// simProcess is what a restart of the node discards.
type simProcess struct {
	m *Membership

	incarnation uint64        // 0: no session
	deadline    time.Duration // Session.Deadline
	sent        time.Duration // of the renewal under way; 0: none
	nextSend    time.Duration
	evicted     bool
	notBefore   time.Duration // the session's goroutine waits for the database

	timer     time.Duration // of ioDeadline.run
	stopLimit time.Duration // of a running StopIO; 0: none
	stopWait  time.Duration // the timer's delay after that
	disarming bool          // Membership.disarm runs
	guard     time.Duration // its deadline; 0: disarmed
	grace     time.Duration // added to that deadline

	admits    uint64        // incarnation under which I/O starts; 0: suspended
	inFlight  uint64        // incarnation of the I/O under way; 0: none
	doneAt    time.Duration // of that I/O
	mountedBy uint64
	stoppedAt time.Duration // when the term was stopped
	unmountAt time.Duration // 0: the term was not stopped
	excused   bool          // the LUN or an unmount has hung since I/O last resumed

	stoppedExpired bool // there was no valid session when I/O last stopped
}

// simulate returns the first violation of a rule, in a run with faults and then without.
func simulate(seed uint64, rules simRules, logf func(string, ...any)) error {
	n := &simNode{rules: rules, rng: rand.New(rand.NewPCG(seed, 28)), now: time.Hour}
	n.ext4 = seed%2 == 0
	n.deadAt = map[uint64]time.Duration{}
	n.logf = func(format string, args ...any) { logf("%v: %s", n.now, fmt.Sprintf(format, args...)) }
	n.boot()
	for elapsed := time.Duration(0); elapsed < simFaulty+simCalm; elapsed += simTick {
		n.now, n.calm = n.now+simTick, elapsed >= simFaulty
		n.fault()
		n.keepSession()
		if err := errors.Join(n.runDeadline(), n.runGuard(), n.runIO()); err != nil {
			return err
		}
	}
	if n.admits == 0 || n.admits != n.incarnation {
		return errNotResumed
	}
	return nil
}

func (n *simNode) upTo(limit time.Duration) time.Duration {
	return time.Duration(n.rng.Int64N(int64(limit)))
}

func (n *simNode) boot() {
	n.simProcess = simProcess{m: &Membership{mgr: withoutVolumes(), Shared: true, TTL: simTTL}}
	n.m.deadline = newIODeadline(n.m)
	n.establish()
	n.admits, n.mountedBy = n.incarnation, n.incarnation
}

func (n *simNode) fault() {
	if n.calm {
		return
	}
	switch n.rng.IntN(600) {
	case 0, 1:
		n.cutOffUntil = n.now + n.upTo(3*simTTL/2)
		n.logf("cut off until %v", n.cutOffUntil)
	case 2:
		n.hungUntil = n.now + n.upTo(3*simTTL/2)
		n.logf("the LUN hangs until %v", n.hungUntil)
	case 3, 4:
		n.evicted = true
	}
}

func (n *simNode) establish() {
	n.lastIncarnation++
	n.incarnation, n.evicted, n.sent = n.lastIncarnation, false, 0
	n.logf("session %d begins", n.incarnation)
	n.confirm(n.now)
	n.notBefore = n.now + 2*simLag
}

// confirm takes the worst case: the others saw the renewal at once, and their clocks run 1 % faster.
func (n *simNode) confirm(sent time.Duration) {
	n.deadAt[n.incarnation] = sent + simTTL*100/101
	n.deadline, n.nextSend = sent+simTTL-simTTL/100, n.now+simTTL/8
	if n.rules.fullTTL {
		n.deadline = sent + simTTL
	}
	n.m.deadline.renewed(int64(n.deadline))
	if !n.m.Draining() || n.rules.guardUnfrozen {
		n.renewGuard()
	}
}

func (n *simNode) renewGuard() {
	n.guard = n.deadline
	if !n.rules.graceOutlives {
		n.grace = 0
	}
}

// mountMayWrite is Failover.MountsMayWrite.
func (n *simNode) mountMayWrite() bool { return n.mountedBy != 0 && (n.ext4 || n.unmountAt == 0) }

// keepSession is elections.Session.
func (n *simNode) keepSession() {
	reachable := n.now >= n.cutOffUntil
	switch {
	case n.now < n.notBefore:
	case n.incarnation == 0:
		if reachable {
			n.establish()
		}
	case n.now >= n.deadline, n.evicted && reachable:
		n.logf("session %d is lost", n.incarnation)
		n.m.deadline.renewed(0)
		n.m.sessionLost(n.incarnation, elections.ErrSessionLost)
		n.incarnation, n.deadline, n.notBefore = 0, 0, n.now+n.upTo(simLag)
	case n.sent != 0 && reachable:
		n.confirm(n.sent)
		n.sent, n.notBefore = 0, n.now+2*simLag
	case n.now >= n.nextSend:
		n.sent, n.nextSend = n.now, n.now+simTTL/8
	}
}

// runDeadline is ioDeadline.run and step. A step begins only after a wake-up or the timer.
func (n *simNode) runDeadline() error {
	if n.stopLimit != 0 {
		n.awaitStop()
		return nil
	}
	select {
	case <-n.m.deadline.wake:
		n.timer = min(n.timer, n.now+n.upTo(simLag))
	default:
	}
	if n.now < n.timer {
		return nil
	}
	lost := n.m.deadline.lost
	s := n.beginStep()
	n.timer = n.now + s.wait
	switch {
	case s.stop && !lost && n.deadline-n.now > simTTL/4:
		return errNeedlessStop
	case s.stop:
		n.logf("I/O stops")
		n.admits, n.stopLimit, n.stopWait = 0, n.now+n.m.deadline.margin(), s.wait
	case s.resume && !n.finishDrain():
		n.timer = n.now + IdlePoll
	case s.resume:
		n.logf("I/O resumes")
		n.admits, n.excused, n.timer = n.incarnation, false, n.now
		if n.mountedBy == 0 {
			n.mountedBy = n.incarnation
		}
	case n.admits != 0 && n.admits != n.incarnation && n.incarnation != 0:
		return errMixedIO
	}
	return nil
}

func (n *simNode) beginStep() ioStep {
	d := n.m.deadline
	if n.rules.choose == nil {
		return d.beginStep(func() int64 { return int64(n.now) })
	}
	s := n.rules.choose(d.facts(int64(n.now)))
	d.deadlineState = s.after
	return s
}

// awaitStop is the rest of Failover.StopIO.
func (n *simNode) awaitStop() {
	switch {
	case n.inFlight == 0:
		n.disarming, n.stoppedExpired = true, n.m.deadline.facts(int64(n.now)).expired()
		if n.mountedBy != 0 && n.unmountAt == 0 {
			n.stoppedAt, n.unmountAt = n.now, n.now+n.upTo(simLag)
			if !n.calm && n.rng.IntN(3) == 0 {
				n.unmountAt += n.upTo(simTTL)
			}
		}
	case n.now < n.stopLimit:
		return
	}
	n.stopLimit, n.timer = 0, n.now+n.stopWait
}

func (n *simNode) finishDrain() bool {
	if n.m.Draining() {
		busy := n.inFlight != 0 || n.mountedBy != 0
		if n.incarnation == 0 || busy && !n.rules.noDrain {
			return false
		}
		n.m.draining = false
		n.renewGuard()
	}
	n.m.deadline.resumed()
	return true
}

// runGuard is Membership.disarm and the guard process.
func (n *simNode) runGuard() error {
	n.disarming = n.disarming && n.m.deadline.facts(int64(n.now)).expired()
	if n.disarming && n.mountedBy == 0 {
		n.logf("the guard is disarmed")
		n.disarming, n.guard = false, 0
	}
	if n.disarming && !n.rules.noGrace && (!n.mountMayWrite() || n.rules.graceForAll) {
		n.grace = guard.UnmountGrace
	}
	if n.guard == 0 || n.now < n.guard+n.grace {
		return nil
	}
	n.logf("the guard kills the node")
	if !n.excused {
		return errNeedlessKill
	}
	n.boot()
	return nil
}

// runIO keeps one I/O in flight while it may. A mount writes by itself, and so counts as I/O.
// Either may hang at any time, so the guard's deadline has to cover it.
func (n *simNode) runIO() error {
	hung := n.now < n.hungUntil
	slowUnmount := n.unmountAt-n.stoppedAt > simLag
	// An XFS is spared only if it was shut down before a new session began.
	spared := !n.ext4 && n.stoppedExpired
	n.excused = n.excused || hung || slowUnmount && !spared && n.guard-n.now < 2*simLag
	if !hung && n.now >= n.doneAt {
		n.inFlight = 0
	}
	if !hung && n.unmountAt != 0 && n.now >= n.unmountAt {
		n.mountedBy, n.unmountAt = 0, 0
	}
	if n.inFlight == 0 && n.admits != 0 {
		n.inFlight, n.doneAt = n.admits, n.now+n.upTo(simLag)
	}
	if n.inFlight != 0 && n.outlasts(n.inFlight, n.grace) || n.mountMayWrite() && n.outlasts(n.mountedBy, n.grace) {
		return errLateGuard
	}
	if n.mountedBy != 0 && n.outlasts(n.mountedBy, 0) { // its queued writes are failed at the deadline
		return errLateGuard
	}
	return nil
}

// outlasts reports whether the guard, delayed by grace, acts only after others may take the incarnation for dead.
func (n *simNode) outlasts(incarnation uint64, grace time.Duration) bool {
	return n.guard == 0 || n.guard+grace > n.deadAt[incarnation]
}

func noLog(string, ...any) {}

func TestSimulatedDeadline(t *testing.T) {
	logf := noLog
	if _, replay := seeds.Replay(t); replay {
		logf = t.Logf
	}
	for _, seed := range seeds.List(t, 1000) {
		if err := simulate(seed, simRules{}, logf); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
}

func withFacts(distort func(*deadlineFacts)) simRules {
	return simRules{choose: func(f deadlineFacts) ioStep { distort(&f); return chooseIOStep(f) }}
}

func withStep(distort func(*ioStep)) simRules {
	return simRules{choose: func(f deadlineFacts) ioStep { s := chooseIOStep(f); distort(&s); return s }}
}

func TestSimulatedDeadlineCatchesMutants(t *testing.T) {
	for _, m := range []struct {
		name  string
		rules simRules
		want  error
	}{
		{"no allowance for clocks", simRules{fullTTL: true}, errLateGuard},
		{"no drain", simRules{noDrain: true}, errLateGuard},
		{"guard not frozen", simRules{guardUnfrozen: true}, errLateGuard},
		{"no grace period", simRules{noGrace: true}, errNeedlessKill},
		{"grace period for ext4", simRules{graceForAll: true}, errLateGuard},
		{"grace period outlives a renewal", simRules{graceOutlives: true}, errLateGuard},
		{"loss ignored", withFacts(func(f *deadlineFacts) { f.lost = false }), errMixedIO},
		{"no margin", withFacts(func(f *deadlineFacts) { f.margin = 0 }), errNeedlessKill},
		{"late timer", withStep(func(s *ioStep) { s.wait += simTTL / 8 }), errNeedlessKill},
		{"no second stop", withFacts(func(f *deadlineFacts) { f.resuming = false }), errNeedlessKill},
		{"wide margin", withFacts(func(f *deadlineFacts) { f.margin = simTTL / 2 }), errNeedlessStop},
		{"stop forgotten", withStep(func(s *ioStep) { s.resume = false }), errNotResumed},
	} {
		t.Run(m.name, func(t *testing.T) {
			for _, seed := range seeds.Fixed(2000) {
				if errors.Is(simulate(seed, m.rules, noLog), m.want) {
					t.Logf("caught by seed %d", seed)
					return
				}
			}
			t.Errorf("no seed shows: %v", m.want)
		})
	}
}
