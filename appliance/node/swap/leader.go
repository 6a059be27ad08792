package swap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/layout"
	"lunar/internal/clock"
)

// ErrLost means that the image may have changes that are not known. Only a new Leader can go on, from a new look
// at the image.
var ErrLost = errors.New("the image's changes are no longer known")

// Source is the image at its coordinator.
type Source interface {
	// Check fails once anybody but the holders that Track was given may have changed the image.
	Check() error
	// Seal is Check, and keeps all others away until Unseal or Depart.
	Seal(ctx context.Context) error
	Unseal()
	Depart()
}

// Proposal is the transaction that swaps.
type Proposal struct {
	Ballot int64
	// Commit reports whether it has been made. After an error it may still be made, until it is settled.
	Commit func(ctx context.Context) (bool, error)
}

// LeaderDeps holds the arguments of Track.
type LeaderDeps struct {
	Move    Move
	Node    string // this node's name
	Call    func(ctx context.Context, node string, o Order) (Report, error)
	Source  Source
	Arbiter Arbiter
	// Propose returns a transaction whose ballot is higher than any before, and voids those.
	Propose func(ctx context.Context) (Proposal, error)
}

// maxBacklogRanges bounds the changes that wait for their copy. More are merged with their neighbours.
const maxBacklogRanges = 1 << 20

// The intervals at which the Leader collects changes, as a rule and while it slows them.
const (
	collectInterval = 100 * time.Millisecond
	creditInterval  = 20 * time.Millisecond
)

// Leader carries out one swap. Its owner calls one of CatchUp, Swap and Close at a time.
type Leader struct {
	deps      LeaderDeps
	stop      context.CancelFunc
	collector sync.WaitGroup
	arrival   uint64

	copied      atomic.Int64 // the cost of what was copied since the last credit
	slowing     atomic.Bool
	hasSlowed   atomic.Bool
	longestHold atomic.Int64

	turn       chan struct{} // one token; guards what follows
	holders    []*holderState
	backlog    layout.RangeSet
	lost       error
	lastCopied time.Time
}

// holderState is what the Leader knows of one node.
type holderState struct {
	node     string
	session  string
	received uint64
	heard    time.Time
	writes   bool // its last report had changes
}

// Track has the nodes that hold the image log their changes. All that ends after it has returned will be copied.
// The caller must Close the Leader.
func Track(ctx context.Context, d LeaderDeps, holders []string) (*Leader, error) {
	l := &Leader{deps: d, turn: make(chan struct{}, 1), backlog: layout.RangeSet{Limit: maxBacklogRanges}}
	for i, node := range holders {
		if slices.Contains(holders[:i], node) {
			return nil, fmt.Errorf("%w: node %s is opening or closing the image", ErrLost, node)
		}
		l.holders = append(l.holders, &holderState{node: node})
	}
	l.turn <- struct{}{}
	collecting, stop := context.WithCancel(ctx)
	l.stop = stop
	if _, err := l.order(ctx, openLimit, Order{Step: StepTrack}); err != nil {
		l.Close(ctx)
		return nil, err
	}
	l.collector.Go(func() { l.collectPeriodically(collecting) })
	return l, nil
}

// Close ends the sessions. A node that still holds first learns the outcome from the database.
func (l *Leader) Close(ctx context.Context) {
	l.stop()
	l.collector.Wait()
	_, _ = l.order(context.WithoutCancel(ctx), callLimit, Order{Step: StepEnd})
}

// Copied tells that a range of that cost has been copied. Slowed writers get a share of it.
func (l *Leader) Copied(cost int64) { l.copied.Add(cost) }

// HasSlowed reports whether the writers have had to be slowed.
func (l *Leader) HasSlowed() bool { return l.hasSlowed.Load() }

// LongestHold returns the longest time for which a node has held the image's commands.
func (l *Leader) LongestHold() time.Duration { return time.Duration(l.longestHold.Load()) }

// order sends o to all holders at once, and takes note of their answers. It returns the longest hold that they
// report. The caller has the turn, or is alone.
func (l *Leader) order(ctx context.Context, limit time.Duration, o Order) (held time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	answers := make([]sessionAnswer, len(l.holders))
	var calls sync.WaitGroup
	for i, h := range l.holders {
		own := o
		own.Move, own.Session, own.Received, own.Leads = l.deps.Move, h.session, h.received, h.node == l.deps.Node
		calls.Go(func() { answers[i].report, answers[i].err = l.deps.Call(ctx, h.node, own) })
	}
	calls.Wait()
	for i, h := range l.holders {
		held = max(held, answers[i].report.Held)
		err = errors.Join(err, l.accept(h, answers[i]))
	}
	l.longestHold.Store(max(l.longestHold.Load(), int64(held)))
	return held, err
}

func (l *Leader) accept(h *holderState, a sessionAnswer) error {
	r := a.report
	switch {
	case a.err != nil && h.session != "" && time.Since(h.heard) > sessionIdle:
		l.lost = fmt.Errorf("%w: node %s does not answer: %w", ErrLost, h.node, a.err)
		return l.lost
	case a.err != nil:
		return a.err
	case r.Lost != "":
		l.lost = fmt.Errorf("%w: node %s says: %s", ErrLost, h.node, r.Lost)
		return l.lost
	}
	if h.heard = time.Now(); r.Session != "" {
		h.session = r.Session
	}
	if r.Sequence != 0 {
		h.received, h.writes = r.Sequence, len(r.Changed) > 0
		l.backlog.Add(r.Changed...)
	}
	return nil
}

// inTurn runs fn while no other order is under way. It fails without that once changes are lost.
func (l *Leader) inTurn(ctx context.Context, fn func() error) error {
	select {
	case <-l.turn:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { l.turn <- struct{}{} }()
	if l.lost != nil {
		return l.lost
	}
	if err := l.deps.Source.Check(); err != nil {
		return fmt.Errorf("%w: %w", ErrLost, err)
	}
	return fn()
}

// collectPeriodically keeps the sessions alive, and their logs short.
func (l *Leader) collectPeriodically(ctx context.Context) {
	for {
		interval := collectInterval
		if l.slowing.Load() {
			interval = creditInterval
		}
		if clock.Sleep(ctx, interval) != nil || errors.Is(l.inTurn(ctx, func() error { return l.collect(ctx) }), ErrLost) {
			return
		}
	}
}

func (l *Leader) collect(ctx context.Context) error {
	_, err := l.order(ctx, callLimit, Order{Step: StepCollect, Credit: l.credit()})
	return err
}
