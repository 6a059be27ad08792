package term

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/device"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Options configure a Term. The coordinator's Options embed them, and supply the defaults.
type Options struct {
	Epoch         uint64        // of this term; greater than every earlier one of the volume
	RecallTimeout time.Duration // of a node that does not answer; default 35 s
	Log           *slog.Logger  // default slog.Default()

	// SlowDiskTimeout takes the place of RecallTimeout for a node that answers, but whose I/O is
	// still with the disk. The default is 3 minutes, in which Linux gives a SCSI command up.
	SlowDiskTimeout time.Duration
	// ArrayDown reports whether no node reaches the disk. SlowDiskTimeout starts again while that is so. It must not
	// block or call the Coordinator, and may be nil.
	ArrayDown func() bool
	// Members are the nodes, including this one, that may hold file locks or layouts of older
	// epochs. Until each has acknowledged this term or is expelled, nothing is freed, moved,
	// shared, deleted or renamed, and no lock is granted.
	Members []protocol.NodeID
	// Fence stops a node from writing to the device and returns nil once that is proven. It is
	// called, until it succeeds, for a node that did not answer a recall in time. Its context ends
	// with the term. Without Fence a failed recall fails the change.
	Fence func(ctx context.Context, node protocol.NodeID) error
	// Failed is called once when this node cannot continue: it has lost the device or the file
	// system, or a later term exists. The term has ended by then, and every call, including those
	// in progress, fails with ErrStaleEpoch. Failed must not block or call the Coordinator; the
	// owner should call Close soon. Without Failed, errors pass through and the term continues.
	Failed func(error)
}

// Holders knows which nodes have which images open. A Term calls it with no lock held.
type Holders interface {
	// DropHolders removes a node's holders up to that incarnation.
	DropHolders(node protocol.NodeID, incarnation uint64)
	HeldBy(node protocol.NodeID) HeldImages
}

// Term holds what lasts for one term: its nodes and their file locks, the barrier, and the
// calls and goroutines that must end before the unmount.
type Term struct {
	Ctx context.Context // ends with the term

	opts       Options
	dev        *device.Device
	fs         *filesystem.Mount
	holders    Holders
	cancel     context.CancelFunc
	barrier    chan struct{}  // closed when changes may run
	background sync.WaitGroup // goroutines that end with Ctx
	fencer     nodeFencer
	stalls     stallExchange
	cas        casResults
	old        oldDelegations

	handingOver atomic.Bool // see AnnounceHandover
	down        atomic.Bool // after Shutdown
	failed      atomic.Bool // after fail

	mu     sync.Mutex // guards the fields below
	nodes  *protocol.Term
	locks  *protocol.LockTable
	closed bool
	calls  sync.WaitGroup // begun before closed, or before the term's end
	lanes  []*LaneCalls
}

// New returns a term of the file system that is mounted from dev. The caller calls Start.
func New(dev *device.Device, fs *filesystem.Mount, holders Holders, o Options) *Term {
	t := &Term{opts: o, dev: dev, fs: fs, holders: holders, barrier: make(chan struct{}),
		nodes: protocol.NewTerm(o.Epoch, o.Members), locks: protocol.NewLockTable()}
	t.fencer = nodeFencer{opts: &t.opts, term: t, fencing: map[protocol.NodeID]bool{},
		waits: map[protocol.NodeID]barrierWait{}, attaching: map[protocol.NodeID]runningAttaches{}}
	t.stalls.init(o.Members)
	t.Ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// Start begins the wait for the nodes' acknowledgements.
func (t *Term) Start() {
	switch {
	case t.nodes.Passed():
		close(t.barrier)
	case t.opts.Fence != nil:
		t.Go(t.fencer.watchBarrier)
	}
}

// Epoch returns the number of the term.
func (t *Term) Epoch() uint64 { return t.opts.Epoch }

// ArrayDown reports whether no node reaches the disk.
func (t *Term) ArrayDown() bool { return t.opts.ArrayDown != nil && t.opts.ArrayDown() }

// Go runs background work, which must end with Ctx. The caller is a call of the term, or such work.
func (t *Term) Go(work func()) { t.background.Go(work) }

// Extend registers a further call on behalf of a call that is running.
func (t *Term) Extend() { t.calls.Add(1) }

// Leave ends a call whose error cannot be fatal.
func (t *Term) Leave() { t.calls.Done() }

// ErrEnded fails the calls and waits of a term that has ended.
var ErrEnded = fmt.Errorf("this coordinator's term has ended: %w", ErrStaleEpoch)

// Enter registers a call, unless the term is closed or has ended. The caller ends
// it with Exit or Leave.
func (t *Term) Enter() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.nodes.Ended() {
		return ErrEnded
	}
	if t.closed {
		return ErrClosed
	}
	t.calls.Add(1)
	return nil
}

// EnterEpoch is enter for a call that carries an epoch.
func (t *Term) EnterEpoch(epoch uint64) error {
	if err := t.CheckEpoch(epoch); err != nil {
		return err
	}
	return t.Enter()
}

// CheckEpoch refuses any epoch but this term's.
func (t *Term) CheckEpoch(epoch uint64) error {
	if epoch != t.opts.Epoch {
		return fmt.Errorf("call of epoch %d in %d: %w", epoch, t.opts.Epoch, ErrStaleEpoch)
	}
	return nil
}

// CheckActive returns an error if the term or ctx has ended.
func (t *Term) CheckActive(ctx context.Context) error {
	if t.Ctx.Err() != nil {
		return ErrEnded
	}
	return ctx.Err()
}

// Bound returns a context that also ends with the term, with the cause ErrEnded. The caller calls cancel.
func (t *Term) Bound(ctx context.Context) (_ context.Context, cancel context.CancelCauseFunc) {
	inTerm, end := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.Ctx, func() { end(ErrEnded) })
	return inTerm, func(cause error) {
		stop()
		end(cause)
	}
}

// Admit returns a node's incarnation, and an error if it was expelled.
func (t *Term) Admit(node protocol.NodeID) (incarnation uint64, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.nodes.Incarnation(node), wrapStale(t.nodes.Admit(node))
}

// superseded reports whether the node has announced a later incarnation.
func (t *Term) superseded(node protocol.NodeID, incarnation uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.nodes.Incarnation(node) > incarnation
}

// passBarrier lets changes run. The caller holds mu.
func (t *Term) passBarrier() {
	close(t.barrier)
	t.opts.Log.Info("barrier passed", "epoch", t.opts.Epoch)
}

// BarrierPassed reports whether AwaitBarrier would return at once.
func (t *Term) BarrierPassed() bool {
	select {
	case <-t.barrier:
		return true
	default:
		return false
	}
}

// AwaitBarrier waits until every node has left the older epochs (RecallBeforeChange).
func (t *Term) AwaitBarrier(ctx context.Context) error {
	if t.BarrierPassed() {
		return nil
	}
	select {
	case <-t.barrier:
		return nil
	case <-t.Ctx.Done():
		return ErrEnded
	case <-ctx.Done():
		t.mu.Lock()
		defer t.mu.Unlock()
		return fmt.Errorf("%w: nodes %v have not acknowledged epoch %d: %w", ErrRecall, t.nodes.Awaited(), t.opts.Epoch, ctx.Err())
	}
}

// End refuses new calls and fails waiting ones.
func (t *Term) End() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.nodes.Ended() {
		t.nodes.End()
		t.cancel()
	}
}

// wrapStale wraps protocol.ErrStale in ErrStaleEpoch.
func wrapStale(err error) error {
	if errors.Is(err, protocol.ErrStale) {
		return fmt.Errorf("%w: %w", ErrStaleEpoch, err)
	}
	return err
}

// Followed waits until every node has acknowledged this term or has been expelled.
func (t *Term) Followed(ctx context.Context) (err error) {
	if err := t.Enter(); err != nil {
		return err
	}
	defer t.Exit(&err)
	return t.AwaitBarrier(ctx)
}

// TakeSlot waits for room in slots, until ctx or the term ends.
func (t *Term) TakeSlot(ctx context.Context, slots chan struct{}) (release func(), err error) {
	select {
	case slots <- struct{}{}:
		return func() { <-slots }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-t.Ctx.Done():
		return nil, ErrEnded
	}
}

// IsOpen reports whether Enter would succeed.
func (t *Term) IsOpen() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.nodes.Ended() && !t.closed
}

// Close refuses new calls and stops the background work, before the unmount. It returns ErrClosed the second time.
func (t *Term) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return ErrClosed
	}
	t.closed = true
	t.cancel()
	return nil
}

// Reopen allows another Close, after an unmount that has failed.
func (t *Term) Reopen() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = false
}

// Wait follows Close, and waits for the calls and the background work.
func (t *Term) Wait() {
	t.mu.Lock()
	lanes := t.lanes
	t.mu.Unlock()
	for _, l := range lanes { // first, because their calls may use Extend and Go
		l.wait()
	}
	t.calls.Wait()
	t.background.Wait()
}
