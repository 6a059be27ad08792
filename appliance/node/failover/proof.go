package failover

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/internal/clock"
)

// standingPoll is how often a fencing checks whether it is still needed.
const standingPoll = 100 * time.Millisecond

// errNotNeeded ends a fencing because the database has a proof already.
var errNotNeeded = errors.New("no fencing is needed")

// proofSearch gets the proof that one incarnation cannot write to a volume without reservations.
type proofSearch struct {
	pt     *Participant
	m      *lease.Membership
	fencer *volumes.Fencer
	owner  elections.MountOwner
	victim fence.Victim

	byGuard  chan proofResult   // has room for the one result
	byMethod chan proofResult   // likewise; nil unless the method is at work
	cancel   context.CancelFunc // of the method
	refused  atomic.Bool        // the victim's machine has refused a connection to lunard
	workers  sync.WaitGroup

	life      lifeWatch
	announced bool // the wait for a booting node is in the cluster's log
}

type proofResult struct {
	proof      fence.Proof
	everywhere bool // the proof holds for all volumes
	readsEnded bool // the victim serves no reads either, even if its lease lasts
	err        error
}

// searchProof returns the first proof that the victim cannot write, and records it for other terms. The error is
// errNotNeeded if the victim has retired the incarnation, or if the incarnation was fenced before.
func (pt *Participant) searchProof(
	ctx context.Context, att *volumes.Attachment, owner elections.MountOwner, victim fence.Victim,
) proofResult {
	s := &proofSearch{
		pt: pt, m: pt.mgr.deps.Membership.Current(), fencer: att.Fencer, owner: owner, victim: victim,
		byGuard: make(chan proofResult, 1),
	}
	began := time.Now()
	r := s.run(ctx)
	if r.err == nil {
		r.proof.Took = time.Since(began)
		s.m.Go(func() { s.record(context.WithoutCancel(ctx), r) }) // the takeover need not wait for it
	}
	return r
}

func (s *proofSearch) byAgent() bool { return s.fencer.Method() == string(fence.Agent) }

func (s *proofSearch) run(ctx context.Context) proofResult {
	ctx, cancel := context.WithCancel(ctx)
	defer s.workers.Wait()
	defer cancel() // kills a running agent
	defer s.pt.mgr.awaited.remove(s)
	if s.byAgent() {
		s.workers.Go(func() { s.askGuard(ctx) })
	}
	tick := time.NewTicker(standingPoll)
	defer tick.Stop()
	for {
		// Without an answer nothing is started: this node may be the one that is cut off.
		standing, err := s.m.Elections.Standing(ctx, s.owner.Node, s.owner.Incarnation, s.pt.v.ID)
		if err == nil {
			if r, done := s.step(ctx, standing); done {
				return r
			}
		} else if !errors.Is(err, store.ErrUnavailable) && ctx.Err() == nil {
			return proofResult{err: err}
		}
		select {
		case r := <-s.byGuard:
			return r
		case r := <-s.byMethod:
			return r
		case <-ctx.Done():
			return s.stopMethod(fmt.Errorf("wait for the node's return: %w", ctx.Err()))
		case <-tick.C:
		}
	}
}

// step acts on the victim's standing, and reports whether the search has its result.
func (s *proofSearch) step(ctx context.Context, standing elections.Standing) (_ proofResult, done bool) {
	mgr := s.pt.mgr
	signs := lifeSigns{heard: mgr.deps.Membership.Hears(s.owner.Node), refuses: s.refused.Load(), returned: standing.Returned}
	step := chooseProofStep(proofFacts{
		Standing: standing, byAgent: s.byAgent(), isolated: s.m.Isolated(), aliveFor: s.life.observe(signs, time.Now()),
		bootGrace: mgr.deps.BootGrace,
	})
	if step == proofBooting {
		s.announce(ctx, mgr.deps.BootGrace-standing.Missing[elections.LongOutage])
	} else {
		mgr.awaited.remove(s)
	}
	switch step {
	case proofRetired:
		err := fmt.Errorf("%w: the node has returned, and its old I/O has ended", errNotNeeded)
		return proofResult{readsEnded: true, err: err}, true
	case proofRecorded:
		err := fmt.Errorf("%w: the node was already fenced, %s", errNotNeeded, standing.Recorded)
		ended := standing.Recorded == recordedProof(guardMethod) || standing.Recorded == recordedProof(fence.Lease)
		return proofResult{readsEnded: ended, err: err}, true
	case proofByMethod:
		s.startMethod(ctx)
	case proofBooting, proofAlive:
		r := s.stopMethod(context.Canceled)
		return r, r.err == nil
	}
	return proofResult{}, false
}

func (s *proofSearch) startMethod(ctx context.Context) {
	if s.byMethod != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan proofResult, 1)
	s.byMethod, s.cancel = result, cancel
	s.workers.Go(func() {
		proof, err := s.fencer.Fence(ctx, s.victim)
		result <- proofResult{proof: proof, readsEnded: proof.Method == fence.Lease, err: err}
	})
}

// stopMethod interrupts the method and returns its result, which may be a proof. If the method is not at work, the
// result is the given error.
func (s *proofSearch) stopMethod(otherwise error) proofResult {
	result := s.byMethod
	if result == nil {
		return proofResult{err: otherwise}
	}
	s.byMethod = nil
	s.cancel()
	return <-result
}

// askGuard gets the proof from the victim's guard if only lunard has ended there. The guard is not called while lunard
// listens, since it would kill a process that is about to give the proof itself.
func (s *proofSearch) askGuard(ctx context.Context) {
	membership := s.pt.mgr.deps.Membership
	if membership.AwaitRefusal(ctx, s.owner.Node) != nil {
		return
	}
	s.refused.Store(true)
	if words, err := membership.FenceByGuard(ctx, s.victim.Node); err == nil {
		proof := fence.Proof{Method: guardMethod, Detail: words}
		s.byGuard <- proofResult{proof: proof, everywhere: true, readsEnded: true}
	}
}

// guardMethod takes the place of the method in a proof from the victim's guard.
const guardMethod fence.Method = "its guard"

// announce tells users that the volume waits for a booting node, for at most left.
func (s *proofSearch) announce(ctx context.Context, left time.Duration) {
	if !s.announced {
		s.announced = true
		s.pt.mgr.awaited.set(s, time.Now().Add(left))
		s.pt.recordEvent(ctx, "node.awaited", 0, fmt.Sprintf(
			"volume %s waits up to %v for node %s, which may still be booting; the fence agent is called after that",
			s.pt.v.Name(), left.Round(time.Second), s.owner.Node))
	}
}

func recordedProof(method fence.Method) string { return "by " + string(method) }

func (s *proofSearch) record(ctx context.Context, r proofResult) {
	f := elections.Fencing{
		Node: s.owner.Node, Incarnation: s.owner.Incarnation, Proof: recordedProof(r.proof.Method),
		Urgent: r.proof.Method == fence.Agent,
	}
	if !r.everywhere {
		f.Volume = s.pt.v.ID // an agent may have cut only the path to this disk
	}
	err := recordStep(ctx, store.CallTimeout, func(ctx context.Context) error { return s.pt.mgr.deps.DB.RecordFencing(ctx, f) })
	if err != nil {
		s.pt.log.Warn("cannot record that a node was fenced; it may be fenced again", "node", f.Node, "error", err)
	}
}

// awaitReadsEnd waits until a victim that cannot write serves no more reads from stale layouts or from its cache: until
// its session has run out, its guard has answered, or it has retired the incarnation. If the victim's deadline is
// unknown, left does not shrink from term to term, so a wait that is longer than a lease is made only once.
func (pt *Participant) awaitReadsEnd(
	ctx context.Context, owner elections.MountOwner, victim fence.Node, left time.Duration,
) error {
	ended, _ := pt.mgr.readsEnded.Load(owner.Node)
	if ended == victim && left > pt.mgr.deps.Membership.Current().TTL {
		return ctx.Err()
	}
	waiting, stop := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		e := pt.mgr.deps.Membership.Current().Elections
		for clock.Sleep(waiting, standingPoll) == nil {
			if standing, err := e.Standing(waiting, owner.Node, owner.Incarnation, pt.v.ID); err == nil && standing.Retired {
				stop()
			}
		}
	})
	_ = pt.mgr.deps.Membership.AwaitSessionEnd(waiting, victim, left) // fails only if waiting has ended
	stop()
	watcher.Wait()
	if err := ctx.Err(); err != nil {
		return err
	}
	pt.mgr.readsEnded.Store(owner.Node, victim)
	return nil
}
