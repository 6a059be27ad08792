package mover

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/swap"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

const (
	firstRetry     = 50 * time.Millisecond
	lastRetry      = 5 * time.Second
	reportInterval = time.Second
	// reportPause keeps reports from the record after a proposal, since each write voids it.
	reportPause = 3 * time.Second
)

// fatalError ends a move. Any other error only ends an attempt.
type fatalError struct{ error }

func (e fatalError) Unwrap() error { return e.error }

func fatal(format string, a ...any) error { return fatalError{api.Errorf(api.Failed, format, a...)} }

// errAgain asks for another attempt, and is no reason to worry.
var errAgain = errors.New("the move is being retried")

// moveTask runs one move for one term of its source.
type moveTask struct {
	svc         *Service
	move        records.Move // as it was at the start; only what never changes counts
	coordinator *coordinator.Parts

	done, total atomic.Int64 // bytes
	leader      atomic.Pointer[swap.Leader]
	noClones    atomic.Bool // the source has had no room for one

	// Only run uses these.
	stall     stallClock
	failures  int // of attempts in a row
	restarts  int // for snapshots that came late
	openTries int // that have found the image open for a program

	missedData bool // the check of the image's copy has failed in an earlier attempt

	mu       sync.Mutex // orders the writes of the record; guards what follows
	attempt  uint64
	proposed time.Time
	reported int64 // bytes
}

// run makes attempts until the move has ended or ctx does. It reports whether it has seen the end.
func (t *moveTask) run(ctx context.Context) bool {
	for t.stall.since = time.Now(); ; t.failures++ {
		began := time.Now()
		m, err := t.begin(ctx)
		if err == nil {
			err = t.advance(ctx, &m)
		} else if errors.Is(err, errEnded) || errors.Is(err, store.ErrNotFound) {
			err = nil // by another, or by a write of this task whose answer was lost
		}
		if err == nil {
			t.release(&m)
			return true
		}
		if ctx.Err() != nil {
			return false
		}
		if m.Attempt != 0 && t.stall.note(began, time.Now(), t.done.Load()-m.Done, err) {
			t.failures = 0
		}
		if t.noteFailure(ctx, err, time.Since(t.stall.since) > StallLimit || m.Attempt >= maxAttempts) {
			t.failures = 0
		}
		if clock.Sleep(ctx, min(firstRetry<<min(t.failures, 8), lastRetry)) != nil {
			return false
		}
	}
}

// release takes from the source's coordinator what a move has left there. ended is its last record, or the zero value
// if that is gone.
func (t *moveTask) release(ended *records.Move) {
	file := protocol.ImageID(t.move.File)
	t.coordinator.Departures.EndDeparture(t.move.ID, file, false)
	if ended.Swapped() || ended.Lost { // or the file may have departed by another move
		t.coordinator.Departures.ForgetDeparted(file)
	}
}

// begin takes the record over. That voids every ballot, so the source's coordinator can be told the truth. With
// errEnded it returns the record as it is.
func (t *moveTask) begin(ctx context.Context) (records.Move, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var ended records.Move
	m, err := t.svc.deps.DB.MoveStore().Update(ctx, &t.move, func(m *records.Move) error {
		if m.State.Ended() {
			ended = *m
			return errEnded
		}
		if m.Attempt++; m.State == records.MoveQueued && !m.Cancel {
			m.State = records.MoveCopying
		}
		m.Node = t.svc.deps.Node
		return nil
	})
	if err != nil {
		return ended, err
	}
	t.attempt, t.proposed, t.reported = m.Attempt, time.Time{}, m.Done
	t.done.Store(m.Done)
	t.total.Store(m.Total)
	t.coordinator.Departures.EndDeparture(m.ID, protocol.ImageID(m.File), m.Swapped())
	return m, nil
}

// advance makes one attempt. If that ends the move, it returns nil and leaves the last record in m.
func (t *moveTask) advance(ctx context.Context, m *records.Move) error {
	a := &moveAttempt{moveTask: t, record: *m}
	err := a.run(ctx)
	if err == nil {
		*m = a.record
	}
	return err
}

// noteFailure stores why an attempt has ended, and reports whether that is the move's new fate.
func (t *moveTask) noteFailure(ctx context.Context, failure error, stalled bool) (final bool) {
	if errors.Is(failure, errAgain) {
		return false
	}
	t.svc.deps.Log.Info("an attempt to move an image failed", "image", t.move.From.Path, "error", failure)
	text := operation.APIError(failure).Error()
	if e := (*api.Error)(nil); errors.As(failure, &e) && e.Hint != "" {
		text = e.Message + "; " + e.Hint
	}
	_, _ = t.update(ctx, func(m *records.Move) {
		if final = m.Failure == "" && (stalled || errors.As(failure, &fatalError{})); final {
			m.Failure = text
		} else {
			m.Waiting = text
		}
	})
	return final
}

// update changes the record, with the progress, unless another attempt has begun.
func (t *moveTask) update(ctx context.Context, change func(*records.Move)) (records.Move, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.updateLocked(ctx, change)
}

func (t *moveTask) updateLocked(ctx context.Context, change func(*records.Move)) (records.Move, error) {
	return t.svc.deps.DB.MoveStore().Update(ctx, &t.move, func(m *records.Move) error {
		if m.Attempt != t.attempt || m.State.Ended() {
			return records.ErrMoveSuperseded
		}
		t.addProgress(m)
		change(m)
		return nil
	})
}

func (t *moveTask) addProgress(m *records.Move) {
	m.Done = t.done.Load()
	m.Total = max(m.Done, t.total.Load())
	if l := t.leader.Load(); l != nil {
		m.Slowed, m.LongestHold = m.Slowed || l.HasSlowed(), max(m.LongestHold, l.LongestHold())
	}
}

// expect corrects the estimate when so many bytes are about to be copied.
func (t *moveTask) expect(bytes int64) { t.total.Store(max(t.total.Load(), t.done.Load()+bytes)) }

// propose implements swap.LeaderDeps.Propose.
func (t *moveTask) propose(ctx context.Context) (swap.Proposal, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m, err := t.updateLocked(ctx, func(*records.Move) {})
	if err != nil {
		return swap.Proposal{}, err
	}
	if m.Cancel {
		return swap.Proposal{}, errAgain
	}
	t.proposed = time.Now()
	p, err := t.svc.deps.DB.MoveStore().Propose(ctx, &m, t.coordinator.Volume.Epoch())
	if errors.Is(err, store.ErrFull) || errors.Is(err, store.ErrInUse) {
		err = fatalError{err}
	}
	if err != nil {
		return swap.Proposal{}, err
	}
	return swap.Proposal{Ballot: p.Ballot, Commit: p.Commit}, nil
}

// report stores the progress. It returns errAgain if the record asks for something else now.
func (t *moveTask) report(ctx context.Context) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.proposed) < reportPause {
		return nil
	}
	m, err := t.updateLocked(ctx, func(m *records.Move) {
		if m.Done > t.reported {
			m.Waiting = ""
		}
	})
	switch {
	case errors.Is(err, records.ErrMoveSuperseded), errors.Is(err, store.ErrNotFound), err == nil && m.Cancel:
		return errAgain
	case err == nil:
		t.reported = m.Done
	}
	return nil
}
