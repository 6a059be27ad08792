package failover

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/internal/clock"
)

// Timing of a Participant's steps.
const (
	followLimit = 30 * time.Second // to attach this node's images to a coordinator
	stepRetry   = 100 * time.Millisecond
)

// Participant is this node's part in the coordination of one volume. One goroutine, run, acts on
// the latest election results: it takes the volume over, hands it over, or follows the coordinator
// on another node.
type Participant struct {
	mgr  *Manager
	v    *volumes.Volume
	log  *slog.Logger
	wake chan struct{}
	// leaving is set while the volume goes offline: the node offers no path and takes no term.
	leaving atomic.Bool

	mu          sync.Mutex // guards what follows
	won         *elections.Term
	handOverDue *handOverRequest
	ordered     *handOverRequest // the elections' last request, until they withdraw it
	restart     *handOverRequest // of RestartTerm, while that waits
	seen        elections.Assignment
	own         *mountedTerm // this node's own term, from its mount to its end
	stepErr     error        // why the last step failed
	takeoverErr error        // why this node's last takeover failed
	busy        bool         // a step is under way

	repair    *RepairRequest // due at the next takeover, or running
	repairing bool           // a check or repair tool may be using the device

	abort         context.CancelFunc // cancels the running takeover; may be nil
	fencing       atomic.Bool        // the running takeover waits for a proof, which may take minutes
	unmounting    atomic.Bool        // the guard has released a mount that may still exist
	guardReplaced atomic.Bool        // hand the mount to the new guard process

	mounted atomic.Pointer[coordinator.Coordinator] // of the claimed mount, once it is open and until it is gone

	interrupt context.CancelFunc // cancels the wait for an outdated coordinator; may be nil

	unrecorded   *unrecordedEnd     // owned by run
	confirmed    confirmedTerm      // owned by run
	ownerUnknown bool               // see confirmOwner; owned by run
	formerMark   string             // from confirmOwner: the ID in a mark that the mount may replace; owned by run
	cleanLog     string             // from repairIfDue, for the mount of the same takeover; owned by run
	refusedSince time.Time          // first refusal by the coordinator; owned by run
	remote       *remoteCoordinator // the one that the volume follows; owned by run
	cancel       context.CancelFunc
	ended        chan struct{}
}

// mountedTerm is a term of this node with the volume mounted.
type mountedTerm struct {
	term   *elections.Term
	coord  *coordinator.Coordinator
	ctx    context.Context //nolint:containedctx // of the tasks: it ends with the term
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	// Guarded by Participant.mu.
	stopReason   string                   // if set, the term must end at once
	tasksStopped bool                     // no new task may start
	absent       map[string]chan struct{} // by member: wakes its expelWhenAbsent
	maps         mapWaitState

	wantWithheld  bool // a hold requires all layouts to be recalled
	withheld      bool // all layouts are recalled
	grantsUnknown bool // a recall or grant is running or has failed
	regranting    bool // regrant is running
}

// isServing reports whether there is a term that need not end at once. The caller holds Participant.mu.
func (own *mountedTerm) isServing() bool { return own != nil && own.stopReason == "" }

// unrecordedEnd is the end of a term that has not been written to the database yet.
type unrecordedEnd struct {
	term  *elections.Term
	next  string
	cause error // nil releases the term; otherwise it is abandoned
}

// handOverRequest asks for the end of a term.
type handOverRequest struct {
	term         *elections.Term
	next, reason string
}

func (mgr *Manager) newParticipant(v *volumes.Volume) *Participant {
	return &Participant{mgr: mgr, v: v, log: mgr.deps.Log.With("volume", v.Name()), wake: make(chan struct{}, 1)}
}

// start launches run, which continues until Stop.
func (pt *Participant) start() {
	ctx, cancel := context.WithCancel(context.Background())
	pt.cancel, pt.ended = cancel, make(chan struct{})
	pt.leaving.Store(false)
	go pt.run(ctx)
}

// Stop ends run and waits for it. The caller must hand the volume over first.
func (pt *Participant) Stop() {
	pt.cancel()
	<-pt.ended
}

func (pt *Participant) run(ctx context.Context) {
	defer close(pt.ended)
	retry := time.NewTimer(0)
	defer retry.Stop()
	for {
		select {
		case <-ctx.Done():
			pt.sendDetaches(ctx)
			pt.unfollow()
			return
		case <-pt.wake:
		case <-retry.C:
		}
		err := pt.step(ctx)
		pt.mu.Lock()
		pt.stepErr = err
		pt.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			pt.log.Warn("volume coordination failed; retrying", "error", err)
			retry.Reset(stepRetry)
		}
	}
}

func (pt *Participant) kick() {
	select {
	case pt.wake <- struct{}{}:
	default:
	}
}

// The election callbacks call elected, requestHandOver and observe, which must not block.

func (pt *Participant) elected(t *elections.Term) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.leaving.Load() {
		pt.mgr.ends.release(t)
		return
	}
	pt.won = t
	pt.kick()
}

func (pt *Participant) requestHandOver(t *elections.Term, next, reason string) {
	pt.mu.Lock()
	pt.handOverDue = &handOverRequest{t, next, reason}
	pt.ordered = pt.handOverDue
	pt.mu.Unlock()
	pt.kick()
}

func (pt *Participant) observe(assignment elections.Assignment) {
	c := assignment.Coordinator
	pt.v.SetFencing(c != nil && c.State == elections.StateElected && assignment.Previous != nil)
	pt.mu.Lock()
	was := pt.seen
	pt.seen = assignment
	if !sameTerm(was, assignment) && pt.interrupt != nil {
		pt.interrupt()
	}
	pt.mu.Unlock()
	if !sameTerm(was, assignment) {
		pt.kick()
	}
}

// sameTerm reports whether a and b are equivalent for a follower, which treats Mounted and Open
// alike.
func sameTerm(a, b elections.Assignment) bool {
	if a.Coordinator == nil || b.Coordinator == nil {
		return a.Coordinator == b.Coordinator
	}
	return a.Coordinator.Epoch == b.Coordinator.Epoch && isMounted(a.Coordinator.State) == isMounted(b.Coordinator.State)
}

// TakeoverError returns the error of this node's last takeover, or nil.
func (pt *Participant) TakeoverError() error {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.takeoverErr
}

// HandOverAndWait ends this node's own term, and waits until it has ended.
func (pt *Participant) HandOverAndWait(ctx context.Context, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*lease.HandOverLimit)
	defer cancel()
	for range clock.NowAndTicks(ctx, 2*time.Millisecond) {
		pt.mu.Lock()
		own := pt.own
		if own != nil && pt.handOverDue == nil {
			pt.handOverDue = &handOverRequest{own.term, "", reason}
		}
		pt.mgr.ends.release(pt.won)
		pt.won = nil
		if (pt.repairing || pt.fencing.Load()) && pt.abort != nil {
			pt.abort()
		}
		idle := own == nil && !pt.busy
		pt.mu.Unlock()
		if idle {
			return nil
		}
		pt.kick()
	}
	return fmt.Errorf("volume %s was not handed over: %w", pt.v.Name(), ctx.Err())
}

// stopTerm handles a term that another node has ended. It shuts the file system down at once, so
// that nothing more reaches the LUN through the mount.
func (pt *Participant) stopTerm(t *elections.Term, reason string) {
	if own := pt.markOver(t, reason); own != nil {
		pt.stopFileSystem(own)
	}
	pt.kick()
}

// markOver aborts a running takeover and marks t as stopped. It returns t's mount, or nil.
func (pt *Participant) markOver(t *elections.Term, reason string) *mountedTerm {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.won == t {
		pt.won = nil
	}
	if pt.abort != nil {
		pt.abort()
	}
	if pt.own == nil || pt.own.term != t {
		return nil
	}
	pt.own.stopReason = reason
	return pt.own
}

// stopOwnTerm aborts a running takeover and shuts a mounted file system down. The next step ends
// the term.
func (pt *Participant) stopOwnTerm(reason string) {
	if own := pt.markStopped(reason); own != nil {
		pt.stopFileSystem(own)
	}
	pt.kick()
}

// markStopped aborts a running takeover and marks the mounted term as stopped. It returns that, or nil.
func (pt *Participant) markStopped(reason string) *mountedTerm {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.abort != nil {
		pt.abort()
	}
	if pt.own.isServing() {
		pt.own.stopReason = reason
	}
	return pt.own
}

func (pt *Participant) stopFileSystem(t *mountedTerm) {
	if err := t.coord.Abort(); err != nil {
		pt.log.Error("the file system was not shut down", "epoch", t.coord.Epoch(), "error", err)
	}
}

// Coordinator returns the local coordinator if it serves the given epoch, and otherwise nil. Epoch
// 0 matches any.
func (pt *Participant) Coordinator(epoch uint64) *coordinator.Coordinator {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if !pt.own.isServing() || epoch != 0 && pt.own.coord.Epoch() != epoch {
		return nil
	}
	return pt.own.coord
}

// mounting reports whether this node may be about to become the coordinator.
func (pt *Participant) mounting() bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	return pt.own == nil && (pt.won != nil || pt.busy)
}

// KnownEpoch returns the latest observed epoch.
func (pt *Participant) KnownEpoch() uint64 {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.seen.Coordinator != nil {
		return pt.seen.Coordinator.Epoch
	}
	return pt.seen.Epoch
}

// step performs the most urgent pending action. If there is none, it follows the coordinator.
func (pt *Participant) step(ctx context.Context) error {
	if err := pt.recordEnd(ctx); err != nil {
		return err
	}
	f := pt.beginStep()
	defer func() {
		pt.mu.Lock()
		pt.busy = false
		pt.mu.Unlock()
	}()
	switch chooseStep(f) {
	case stepCloseStopped:
		return pt.closeStoppedTerm(ctx, f.own)
	case stepGuardAgain:
		return pt.guardMountAgain(f.own)
	case stepHandOver:
		if pt.postponeHandOver(f.own, f.req) { //nolint:contextcheck // the wait outlives the step, and ends with the term
			if f.guardReplaced { // chooseStep has left that to the handover
				pt.kick()
			}
			return nil
		}
		return pt.handOver(ctx, f.own, f.req)
	case stepTakeOver:
		return pt.takeOver(ctx, f.won)
	default:
		return pt.follow(ctx)
	}
}

// beginStep takes the pending work, and marks the Participant as busy.
func (pt *Participant) beginStep() stepFacts {
	pt.mu.Lock()
	f := stepFacts{own: pt.own, won: pt.won, req: pt.handOverDue, stopped: pt.own != nil && pt.own.stopReason != ""}
	pt.won, pt.busy = nil, true
	if f.requestWaits() {
		pt.kick()
	} else {
		pt.handOverDue = nil
	}
	pt.mu.Unlock()
	pt.mgr.ends.release(f.unusedTerm())
	f.guardReplaced = pt.guardReplaced.Load()
	return f
}

func (pt *Participant) recordEvent(ctx context.Context, kind string, epoch uint64, text string) {
	pt.mgr.deps.Events.RecordAsync(ctx, records.Event{Kind: kind, Volume: pt.v.Name(), Epoch: epoch, Text: text})
}
