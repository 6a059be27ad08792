package failover

import (
	"context"
	"errors"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
)

// simNode runs a real Participant: its callbacks, its wake-ups and its choices. What the steps do to
// the database, the LUN and the mount is modelled, in the order of takeover.go and handover.go.
type simNode struct {
	c    *simCluster
	name string

	lastIncarnation uint64
	admitted        uint64 // incarnation with a session in the database; 0: none
	key             uint64 // incarnation that has registered on the LUN
	fencedUpTo      uint64 // the LUN refuses this incarnation and earlier ones

	simProcess
}

// simProcess is what a restart of the node discards.
type simProcess struct {
	pt      *Participant
	stalled [3]int // by goroutine: turns for which it does nothing
	next    func() // the rest of the running step; nil between steps
	retry   bool   // the last step has failed

	incarnation uint64 // 0: the node knows that it has no session
	draining    bool

	term           *elections.Term // as the election loop knows it
	asked, leaving bool            // Callbacks.Leave was called; Release or Abandon was called

	mount         *simMount
	unmountFailed bool
	following     uint64 // epoch; 0: orphaned
}

type simMount struct {
	guarded  bool
	detached bool // its unmount has failed; it lasts as long as its last user
}

var errInjected = errors.New("injected failure")

// idleParticipant returns a Participant whose goroutine does not run, on a node without a guard.
func idleParticipant(node string) *Participant {
	table := volumes.NewTable()
	mgr := NewManager(Deps{Node: node, Volumes: table, Membership: new(lease.Manager)})
	return &Participant{mgr: mgr, v: table.Add(records.Volume{ID: "v"}), wake: make(chan struct{}, 1)}
}

func (n *simNode) logf(format string, args ...any) { n.c.logf(n.name+" "+format, args...) }

func (n *simNode) boot() { n.simProcess = simProcess{pt: idleParticipant(n.name), draining: true} }

func (n *simNode) act(goroutine int) {
	[]func(){n.participate, n.watchElections, n.keepSession}[goroutine]()
}

func (n *simNode) mayWrite() bool { return n.mount != nil && n.key > n.fencedUpTo }

func (n *simNode) stopOwnTerm() {
	n.pt.markStopped("stopped")
	n.pt.kick()
}

func (n *simNode) replaceGuard() {
	n.logf("has a new guard")
	if n.mount != nil {
		n.mount.guarded = false
	}
	n.pt.guardReplaced.Store(true)
	n.pt.kick()
}

// keepSession is package lease: a new session may write only when no mount of a lost one is left.
func (n *simNode) keepSession() {
	switch {
	case n.incarnation == 0:
		n.c.endSession(n, n.admitted)
		n.lastIncarnation++
		n.incarnation, n.admitted = n.lastIncarnation, n.lastIncarnation
	case n.incarnation != n.admitted:
		n.incarnation, n.draining = 0, true
		n.stopOwnTerm()
	case !n.draining:
	case n.pt.mgr.MountedByAnother(n.incarnation) == nil:
		n.logf("registers as %d", n.incarnation)
		n.draining, n.key = false, n.incarnation
		n.pt.kick()
	case n.pt.own == nil && n.unmountFailed:
		n.logf("is killed by its guard")
		n.boot()
	}
}

// watchElections is the election loop, and Manager.ReleaseUnusedTerms.
func (n *simNode) watchElections() {
	record := &n.c.record
	n.pt.observe(*record)
	for _, end := range n.pt.mgr.ends.takeAll() {
		n.endTerm(end)
	}
	switch {
	case n.term != nil && !n.c.inForce(n.term):
		if !n.leaving {
			n.pt.markOver(n.term, "over")
			n.pt.kick()
		}
		n.term = nil
	case n.term == nil && record.Coordinator == nil && n.incarnation != 0 && n.incarnation == n.admitted:
		n.win()
	case n.term != nil && record.Order != nil && !n.asked && !n.leaving:
		n.asked = true
		n.pt.requestHandOver(n.term, "", "moved")
	}
}

func (n *simNode) win() {
	record := &n.c.record
	record.Epoch++
	record.Coordinator = &elections.Coordinator{
		Node: n.name, Incarnation: n.incarnation, Epoch: record.Epoch, State: elections.StateElected,
	}
	n.logf("wins epoch %d", record.Epoch)
	n.term = &elections.Term{Volume: "v", Epoch: record.Epoch, Incarnation: n.incarnation, Previous: record.Previous}
	n.asked, n.leaving = false, false
	n.pt.elected(n.term)
}

func (n *simNode) endTerm(end *unrecordedEnd) {
	if end.cause != nil && !n.unmountFailed {
		n.c.violate(errNeedlessFence, n)
	}
	n.leaving = n.leaving || end.term == n.term
	n.c.endTerm(end)
}

// participate is Participant.run. A step begins only after a wake-up or a failure.
func (n *simNode) participate() {
	if action := n.next; action != nil {
		n.next = nil
		action()
	} else if n.woken() {
		n.step()
	}
}

func (n *simNode) woken() bool {
	select {
	case <-n.pt.wake:
		return true
	default:
		retry := n.retry
		n.retry = false
		return retry
	}
}

func (n *simNode) step() {
	if !n.recordEnd() {
		return
	}
	f := n.c.choose.begin(n.pt)
	kind := n.c.choose.step(f)
	n.logf("will %s", kind)
	switch kind {
	case stepCloseStopped:
		n.next = func() { n.pt.own, n.following = nil, 0; n.close(f.own.term) }
	case stepGuardAgain:
		n.next = func() { _ = n.pt.guardMountAgain(f.own); n.mount.guarded = true }
	case stepHandOver:
		if f.stopped {
			n.c.violate(errCleanUnmount, n)
		}
		n.next = func() { n.handOver(f.own.term) }
	case stepTakeOver:
		n.next = func() { n.takeOver(f.won) }
	case stepFollow:
		n.next = n.follow
	}
}

func (n *simNode) recordEnd() bool {
	if end := n.pt.unrecorded; end != nil {
		if n.c.unlucky(10) {
			n.retry = true
			return false
		}
		n.pt.unrecorded = nil
		n.endTerm(end)
	}
	return true
}

// endLater makes the record of a term's end the next action.
func (n *simNode) endLater(end *unrecordedEnd) {
	n.next = func() { n.pt.unrecorded = end; n.recordEnd() }
}

func (n *simNode) follow() {
	seen := n.pt.seen.Coordinator
	switch n.c.choose.follow(followFacts{self: n.name, mounted: n.pt.own != nil, seen: seen}) {
	case followOwn:
	case followNobody:
		n.following = 0
	case followLater:
		if seen.Epoch > n.following {
			n.following = 0
		}
	case followOther:
		if !n.c.mountedEpochs[seen.Epoch] {
			n.c.violate(errEarlyFollow, n)
		}
		if n.c.unlucky(10) {
			n.retry = true
			return
		}
		n.following = seen.Epoch
	}
}

func (n *simNode) handOver(t *elections.Term) {
	n.following = 0
	n.c.advance(t, elections.StateClosing)
	n.next = func() { n.close(t); n.pt.own = nil }
}

func (n *simNode) close(t *elections.Term) {
	err := n.unmount()
	n.retry = n.retry || err != nil
	n.endLater(&unrecordedEnd{term: t, cause: err})
}

func (n *simNode) unmount() error {
	if n.mount.guarded && n.pt.unmounting.Load() {
		n.c.violate(errKeptByGuard, n)
	}
	n.mount.guarded = false
	return n.pt.unmount(context.Background(), func(context.Context) error {
		if n.c.unlucky(20) {
			n.logf("cannot unmount")
			n.mount.detached, n.unmountFailed = true, true
			return errInjected
		}
		n.logf("unmounts")
		n.mount = nil
		return nil
	})
}

// simTakeover is a running Participant.takeOver.
type simTakeover struct {
	*simNode
	won     *elections.Term
	stages  []takeoverStage // still to come
	aborted bool
}

func (n *simNode) takeOver(t *elections.Term) {
	k := &simTakeover{simNode: n, won: t, stages: n.c.choose.stages(t, n.name)}
	n.following = 0
	n.pt.abort = func() { k.aborted = true }
	n.next = k.prepare
}

func (k *simTakeover) prepare() {
	switch {
	case len(k.stages) == 0:
		k.openMount()
	case k.stages[0] == stageClaim && k.draining && !k.aborted:
		k.next = k.prepare
	case k.pass(k.stages[0]):
		k.stages, k.next = k.stages[1:], k.prepare
	default:
		k.fail()
	}
}

func (k *simTakeover) pass(stage takeoverStage) bool {
	switch stage {
	case stageFence:
		return !k.aborted && k.fence(*k.won.Previous)
	case stageRecord:
		return !k.aborted && k.c.advance(k.won, elections.StateFenced)
	case stageClaim:
		return k.claim()
	case stageRepair:
		if k.c.unlucky(5) {
			if k.mount == nil {
				k.pt.v.MountedBy.Store(0)
			}
			return false
		}
	}
	return true
}

func (k *simTakeover) fence(owner elections.MountOwner) bool {
	if k.admitted == 0 || k.admitted != k.incarnation {
		return false
	}
	victim := k.c.node(owner.Node)
	k.c.endSession(victim, owner.Incarnation)
	if k.c.unlucky(10) {
		return false
	}
	k.logf("fences %s as %d", owner.Node, owner.Incarnation)
	victim.fencedUpTo = max(victim.fencedUpTo, owner.Incarnation)
	return true
}

func (k *simTakeover) claim() bool {
	if k.draining || k.pt.v.MountedBy.Load() != 0 && k.mount != nil {
		return false
	}
	k.pt.v.ClaimMount(k.won.Incarnation)
	if k.incarnation != k.won.Incarnation {
		k.pt.v.MountedBy.Store(0)
		return false
	}
	return true
}

// openMount ignores an abort, which a system call under way does too.
func (k *simTakeover) openMount() {
	k.logf("mounts in epoch %d", k.won.Epoch)
	if k.mount != nil {
		k.c.violate(errMountedTwice, k.simNode)
	}
	k.mount = &simMount{guarded: k.c.choose.guard(k.pt, nil) == nil}
	k.c.mountedEpochs[k.won.Epoch] = true
	for _, other := range k.c.nodes {
		if other != k.simNode && other.mayWrite() && k.mayWrite() {
			k.c.violate(errNotFenced, k.simNode)
		}
	}
	k.next = k.publish
}

func (k *simTakeover) publish() {
	if k.aborted || !k.c.advance(k.won, elections.StateMounted) {
		_ = k.unmount() // chooseEnd sees a failure in MountedBy
		k.fail()
		return
	}
	k.pt.own, k.following = &mountedTerm{term: k.won}, k.won.Epoch
	k.next = func() {
		if !k.c.advance(k.won, elections.StateOpen) {
			k.stopOwnTerm()
		}
		k.pt.abort = nil
	}
}

func (k *simTakeover) fail() {
	k.logf("fails to take over")
	k.pt.abort, k.retry = nil, true
	k.endLater(k.c.choose.end(k.won, k.pt.v.MountedBy.Load(), errInjected))
}
