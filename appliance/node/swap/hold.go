package swap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/internal/clock"
)

// A hold that is not ready for its transaction within holdLimit is given up, and tried again after a pause. A
// disk that is too slow for that gets more time with each try after the first patientTries.
const (
	holdLimit    = 100 * time.Millisecond
	slowTries    = 2 // after which the writers are slowed before each hold
	patientTries = 24
	maxTries     = 48
	tryPause     = 100 * time.Millisecond // times the number of tries
	maxTryPause  = 2 * time.Second
)

// ErrGivenUp wraps the reason of a try that has changed nothing, and may be repeated. Swap returns it after maxTries.
var ErrGivenUp = errors.New("the swap attempt was aborted")

// Swap makes the copy, which has its final name and is that file, the image. It returns how long the commands were
// held for that. After an error the swap may have been made all the same, and the source may still be sealed:
// the database tells, once the ballot is void.
func (l *Leader) Swap(ctx context.Context, arrival uint64, c Copier) (held time.Duration, err error) {
	l.arrival = arrival
	err = l.inTurn(ctx, func() error {
		_, err := l.order(ctx, openLimit, Order{Step: StepPrepare, Arrival: arrival})
		return err
	})
	for tries := 0; err == nil; tries++ {
		if tries >= slowTries {
			l.slow()
		}
		limit := min(holdLimit<<(max(0, tries-patientTries+4)/4), maxHoldLimit)
		if held, err = l.try(ctx, c, limit); !errors.Is(err, ErrGivenUp) || tries == maxTries {
			break
		}
		l.slowing.Store(false)
		err = clock.Sleep(ctx, min(time.Duration(tries+1)*tryPause, maxTryPause))
	}
	return held, err
}

// try does ahead of the hold all that it can.
func (l *Leader) try(ctx context.Context, c Copier, limit time.Duration) (held time.Duration, err error) {
	if err := l.CatchUp(ctx, c); err != nil {
		return 0, err
	}
	if err := c.Flush(); err != nil {
		return 0, err
	}
	p, err := l.deps.Propose(ctx)
	if err != nil {
		return 0, err
	}
	if err := l.CatchUp(ctx, c); err != nil {
		return 0, err
	}
	lastCopy := make(chan error, 1)
	lastCopy <- nil
	err = l.inTurn(ctx, func() (err error) {
		held, err = l.decide(ctx, p, l.hold(ctx, c, p.Ballot, limit, lastCopy))
		return err
	})
	return held, cmp.Or(<-lastCopy, err)
}

// hold returns nil once all nodes hold, the copy is whole and durable, and the source is sealed. A write cannot
// be canceled, so the last copy may go on after it has returned; lastCopy has a value whenever none runs.
func (l *Leader) hold(ctx context.Context, c Copier, ballot int64, limit time.Duration, lastCopy chan error) error {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if _, err := l.order(limited, limit, Order{Step: StepHold, Ballot: ballot, Limit: limit}); err != nil {
		return err
	}
	ranges := l.backlog.Take()
	<-lastCopy
	go func() { // try waits for it
		err := c.Copy(ctx, ranges, false)
		if err == nil {
			err = c.Flush()
		}
		lastCopy <- err
	}()
	select {
	case err := <-lastCopy:
		if lastCopy <- err; err != nil {
			return err
		}
	case <-limited.Done():
		return fmt.Errorf("the last %d changes were not copied within %v", len(ranges), limit)
	}
	return l.deps.Source.Seal(limited)
}

// decide commits the proposal unless the hold has failed, and tells the outcome to the source and the nodes.
func (l *Leader) decide(ctx context.Context, p Proposal, failure error) (held time.Duration, err error) {
	if failure == nil {
		committed, err := l.commit(ctx, p)
		if err != nil {
			return 0, fmt.Errorf("the database cannot confirm whether the image has moved: %w", err)
		}
		if !committed {
			failure = errors.New("the database has changed meanwhile, or has not answered")
		}
	}
	ctx = context.WithoutCancel(ctx) // a node that is not told has to ask the database
	if failure != nil {
		l.deps.Source.Unseal()
		held, _ = l.order(ctx, callLimit, Order{Step: StepResume, Ballot: p.Ballot})
		return held, fmt.Errorf("%w: %w", ErrGivenUp, failure)
	}
	l.deps.Source.Depart()
	held, _ = l.order(ctx, callLimit, Order{Step: StepSwitch, Ballot: p.Ballot})
	return held, nil
}

func (l *Leader) commit(ctx context.Context, p Proposal) (bool, error) {
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), callLimit) // hosts wait for the outcome
	defer cancel()
	if committed, err := p.Commit(limited); err == nil {
		return committed, nil
	}
	arrival, err := settle(ctx, l.deps.Arbiter, l.deps.Move, p.Ballot)
	if err == nil && arrival != 0 && arrival != l.arrival {
		err = errors.New("another coordinator has moved it")
	}
	return arrival != 0, err
}
