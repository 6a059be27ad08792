package uring

import (
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring/internal/sys"
)

// Submitter takes operations: a Ring, or a wrapper around one such as Faulty.
type Submitter interface {
	// Submit starts op; see Ring.Submit.
	Submit(op *Op)
}

// Ring is one thread with one io_uring. Unless said otherwise its methods are called on that
// thread: in callbacks, and in functions given to Post.
type Ring struct {
	engine     *Engine
	opts       Options
	index      int
	log        *slog.Logger
	clock      Clock
	sys        *sys.Ring
	mail       mailbox
	pipe       splicePipe
	pages      []*Pages // the sockets' pools
	bufIndexes []uint16 // free entries of the buffer table, for pages
	registered bool     // the kernel accepted the buffer table
	// releasesFilesLate means that the kernel may keep a file open after it has left the table. That ended
	// with Linux 6.4, but setup can only recognize 6.6.
	releasesFilesLate bool
	hasOffloaded      bool

	slots       []requestSlot
	free        []uint32
	inKernel    int // operations with a slot, held ones included
	unsubmitted int // of these, started since the last enter
	heldOps     int
	sockets     map[*Socket]struct{}
	watches     int
	queue       opList         // behind Options.InFlight
	saturated   []*deviceQueue // devices with operations that wait for room
	finished    opList         // Done is due
	later       []func()
	ready       []sys.CQE

	now        time.Duration // the engine's clock at the start of this batch
	due        time.Duration // no deadline is earlier
	nextTick   time.Duration
	period     sys.Timespec
	cancels    int // cancel requests in the kernel
	batchHooks []func()
	tickHooks  []func(time.Time)

	spinPolicy  spinPolicy
	pending     int  // see AddPending
	spins       int  // busy waits begun
	idleSignals int  // interrupted sleeps since the last I/O completion
	keepsP      bool // the thread may keep its P while it sleeps
	closing     bool
	aborted     bool
	stopped     chan struct{}
	closeErr    error
}

const (
	tickPeriod = 250 * time.Millisecond
	// cqReserve is the number of completion queue entries reserved for the wake-up, the tick and
	// cancel requests.
	cqReserve  = 64
	maxCancels = cqReserve - 8
	never      = time.Duration(math.MaxInt64)
	// maxIdleSignals is the number of preemption signals after which an idle ring releases its P.
	// The Go scheduler sends one every 10 ms.
	maxIdleSignals = 2
)

// startRing starts a ring's thread and waits until it is ready.
func startRing(e *Engine, index int, clock Clock) (*Ring, error) {
	r := &Ring{
		engine: e, opts: e.opts, index: index, log: e.opts.Log.With("ring", index),
		sockets: make(map[*Socket]struct{}), due: never, stopped: make(chan struct{}),
		period: sys.NewTimespec(tickPeriod), clock: clock, spinPolicy: newSpinPolicy(&e.opts),
	}
	r.makeSlots(r.opts.InFlight + urgentSlots + 2*r.opts.Sockets + MaxWatches)
	if err := r.mail.open(); err != nil {
		return nil, err
	}
	ready := make(chan error)
	go r.run(ready)
	if err := <-ready; err != nil {
		<-r.stopped
		return nil, err
	}
	return r, nil
}

// setupFlags are tried in turn, the best first: Linux 6.6, 6.1, older.
// COOP_TASKRUN in place of DEFER_TASKRUN gives fewer IOPS for more CPU time.
var setupFlags = [...]uint32{
	sys.SetupSubmitAll | sys.SetupSingleIssuer | sys.SetupDeferTaskrun | sys.SetupTaskrunFlag | sys.SetupNoSQArray,
	sys.SetupSubmitAll | sys.SetupSingleIssuer | sys.SetupDeferTaskrun | sys.SetupTaskrunFlag,
	0,
}

// setup makes the io_uring, on the ring's thread.
func (r *Ring) setup() (err error) {
	c := sys.Config{Entries: uint32(r.opts.Entries), CQEntries: uint32(max(len(r.slots)+cqReserve, 2*r.opts.Entries))}
	for _, c.Flags = range setupFlags {
		if r.sys, err = sys.Setup(c); err == nil {
			break
		}
	}
	if err != nil {
		return fmt.Errorf("%w (needs a kernel with io_uring, sysctl kernel.io_uring_disabled=0)", err)
	}
	r.releasesFilesLate = c.Flags&sys.SetupNoSQArray == 0
	if _, cq := r.sys.Entries(); cq < len(r.slots)+cqReserve {
		return fmt.Errorf("a completion queue of %d is too small; lower Options.InFlight or Sockets: %w", cq, ErrInvalid)
	}
	if err := r.sys.RegisterFiles(r.opts.Files); err != nil {
		return err
	}
	r.bufIndexes = newBufIndexes(len(r.engine.pool.regions()))
	if err := r.sys.RegisterBuffers(append(r.engine.pool.regions(), make([][]byte, len(r.bufIndexes))...)); err != nil {
		r.log.Warn("buffer pool not registered, so I/O uses more CPU; raise RLIMIT_MEMLOCK", "err", err)
	} else {
		r.registered = true
	}
	if err := r.sys.RegisterRingFD(); err != nil {
		r.log.Debug("ring descriptor not registered", "err", err)
	}
	return nil
}

// run is the ring's goroutine. It never unlocks its thread, so the thread and the kernel's
// per-thread state end with it.
func (r *Ring) run(ready chan<- error) {
	runtime.LockOSThread()
	defer close(r.stopped)
	defer r.mail.close()
	defer r.pipe.close()
	if err := raisePriority(r.opts.Priority); err != nil {
		r.log.Warn("priority not raised, so other work may delay I/O; raise RLIMIT_NICE", "err", err)
	}
	err := r.setup()
	if err == nil {
		r.armWake()
		r.armTick()
	}
	ready <- err
	if err == nil {
		for r.step() {
		}
		r.abandon()
	} else {
		r.mail.shutIfEmpty()
	}
	if r.sys != nil {
		_ = r.sys.Close()
	}
}

// step handles one batch: completions, posts, deadlines, hooks, then one enter that submits and
// waits. It reports whether the ring goes on.
func (r *Ring) step() bool {
	r.ready = r.sys.Reap(r.ready)
	r.now = r.engine.now()
	ran := len(r.ready) > 0
	if ran {
		r.clock.Reaped()
		r.spinPolicy.end(r.now)
	}
	r.dispatch()
	ran = r.runPosts() || ran
	ran = r.runLater() || ran
	r.refill()
	r.expire()
	r.tick()
	if ran {
		for _, fn := range r.batchHooks {
			fn()
		}
	}
	if r.closing && r.drained() {
		return false
	}
	r.enter()
	return true
}

// dispatch hands every completion of the batch to its owner.
func (r *Ring) dispatch() {
	for i := 0; i < len(r.ready); i++ { // grows if sqe reaps
		r.complete(r.ready[i])
		if left := len(r.ready) - i - 1; left > 0 && r.devicesRunLow(left) {
			r.submitSQEs(false)
		}
	}
	r.ready = r.ready[:0]
}

// earlySubmit is the least number of new operations that justifies an enter in the middle of a
// batch.
const earlySubmit = 4

// devicesRunLow reports whether the devices may go idle before the batch ends. That is assumed if they
// have no more operations than wait to be submitted. left is the number of unhandled completions to discount.
func (r *Ring) devicesRunLow(left int) bool {
	return r.unsubmitted >= earlySubmit && r.unsubmitted >= r.inKernel-r.unsubmitted-left
}

// runLater runs the callbacks that need no completion from the kernel, such as Done of refused
// operations and closed of sockets. Callbacks that these add wait for the next step.
func (r *Ring) runLater() bool {
	ops, fns := r.finished.takeAll(), r.later
	r.later = nil
	for op := ops; op != nil; {
		next := op.next
		r.done(op)
		op = next
	}
	for _, fn := range fns {
		fn()
	}
	return ops != nil || len(fns) > 0
}

// enter submits what was built, and sleeps if there is nothing else to do.
func (r *Ring) enter() {
	if !r.finished.empty() || len(r.later) > 0 || len(r.ready) > 0 || r.spin() {
		r.submitSQEs(true)
		return
	}
	if !r.mail.prepareSleep() {
		r.submitSQEs(true)
		return
	}
	r.unsubmitted = 0
	r.clock.Entered()
	e := r.sys.Wait(r.sleepLimit(), !r.keepsP || r.idleSignals >= maxIdleSignals)
	r.mail.awake()
	if e == unix.EINTR {
		r.idleSignals++
	}
	r.checkEnter(e)
}

// sleepLimit returns the time until the next deadline, or 0 if the tick comes first.
func (r *Ring) sleepLimit() time.Duration {
	if r.due >= r.nextTick {
		return 0
	}
	return max(r.due-r.engine.now(), time.Microsecond)
}

// submitSQEs hands SQEs over without waiting.
func (r *Ring) submitSQEs(events bool) {
	r.unsubmitted = 0
	r.clock.Entered()
	r.checkEnter(r.sys.Submit(events))
}

// checkEnter handles the result of an enter. It panics on a programming error; reaping and entering
// again resolves all others.
func (r *Ring) checkEnter(e syscall.Errno) {
	switch e {
	case 0, unix.EINTR, unix.ETIME:
	case unix.EAGAIN, unix.EBUSY: // no memory for a request, or the completion queue overflowed
		r.log.Warn("io_uring_enter failed; retrying", "err", e, "overflows", r.sys.Overflows())
		time.Sleep(100 * time.Microsecond)
	default:
		panic(fmt.Sprintf("uring: io_uring_enter: %v", e))
	}
}

// sqe returns a free SQE. While the submission queue is full it submits and reaps, so that the
// kernel can always make progress.
func (r *Ring) sqe() *sys.SQE {
	for {
		if e := r.sys.Next(); e != nil {
			return e
		}
		r.submitSQEs(false)
		if r.sys.Pending() > 0 {
			r.ready = r.sys.Reap(r.ready)
		}
	}
}

// fixedBuffer returns the index of the registered buffer that contains p.
func (r *Ring) fixedBuffer(p []byte) (uint16, bool) {
	if !r.registered {
		return 0, false
	}
	if i, ok := r.engine.pool.region(p); ok {
		return i, true
	}
	for _, l := range r.pages {
		if _, ok := l.region(p); ok {
			return l.bufIndex, l.bufIndex != noBufIndex
		}
	}
	return 0, false
}

// Index returns the ring's number, counted from 0.
func (r *Ring) Index() int { return r.index }

// OnBatch registers fn to run on the thread after each batch, before the thread sleeps.
func (r *Ring) OnBatch(fn func()) { r.batchHooks = append(r.batchHooks, fn) }

// OnTick registers fn to run on the thread about four times a second.
func (r *Ring) OnTick(fn func(now time.Time)) { r.tickHooks = append(r.tickHooks, fn) }
