package slot

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/internal/clock"
)

// Slot describes one of the two slots.
type Slot struct {
	Name    string `json:"name"`              // a or b
	Version string `json:"version,omitempty"` // empty without a complete image
	Booted  bool   `json:"booted,omitempty"`
	Default bool   `json:"default,omitempty"`
	Failed  bool   `json:"failed,omitempty"` // its trial failed
	Left    int    `json:"left,omitempty"`   // boots left of its trial
}

// Status describes both slots. Text says what happens next.
type Status struct {
	Slots []Slot `json:"slots"`
	Trial bool   `json:"trial,omitempty"` // the current boot is a trial
	Text  string `json:"text"`
}

// Running returns the slot that is booted.
func (st *Status) Running() Slot { return st.slot(true) }

// Other returns the slot that is not booted.
func (st *Status) Other() Slot { return st.slot(false) }

func (st *Status) slot(booted bool) Slot {
	for _, s := range st.Slots {
		if s.Booted == booted {
			return s
		}
	}
	return Slot{}
}

// Status reads the loader's variables. It returns ErrEnvironment if they are damaged.
func (s *System) Status() (Status, error) {
	booted, err := s.Booted()
	if err != nil {
		return Status{}, err
	}
	e, err := s.environment()
	if err != nil {
		return Status{}, err
	}
	st := Status{Trial: e.get(varTry) == booted}
	for _, name := range []string{"a", "b"} {
		one := Slot{Name: name, Version: e.version(name), Booted: name == booted, Default: name == e.get(varDefault), Failed: name == e.get(varFailed)}
		if e.get(varTry) == name {
			one.Left = e.triesLeft()
		}
		st.Slots = append(st.Slots, one)
	}
	st.Text = describe(e, booted)
	return st, nil
}

func describe(e *grubEnv, booted string) string {
	other := otherThan(booted)
	try, failed := e.get(varTry), e.get(varFailed)
	switch {
	case try == booted:
		return fmt.Sprintf("slot %s, %s, is on trial: it becomes the default when lunard serves its volumes; "+
			"otherwise the node rolls back to slot %s",
			booted, e.version(booted), e.get(varDefault))
	case try != "" && e.triesLeft() > 0:
		return fmt.Sprintf("the next boot tries slot %s, %s", try, e.version(try))
	case failed != "" && failed != booted:
		return fmt.Sprintf("slot %s, %s, did not become ready and was rolled back; slot %s is running",
			failed, e.version(failed), booted)
	case e.get(varDefault) != booted:
		return fmt.Sprintf("slot %s is running, as selected in the boot loader; the default is %s",
			booted, e.get(varDefault))
	case e.version(other) == "":
		return fmt.Sprintf("slot %s is running; slot %s has no version to roll back to", booted, other)
	}
	return fmt.Sprintf("slot %s is running; `lunarctl system rollback` returns to %s, in slot %s",
		booted, e.version(other), other)
}

// Rollback puts the other slot on trial for the next boot. A slot that has failed needs force.
func (s *System) Rollback(force bool) (Status, error) {
	unlock, err := s.lock()
	if err != nil {
		return Status{}, err
	}
	defer func() { _ = unlock.Close() }()
	booted, e, err := s.confirmedBoot()
	if err != nil {
		return Status{}, err
	}
	other := otherThan(booted)
	switch {
	case e.version(other) == "":
		return Status{}, fmt.Errorf("%w: slot %s holds no complete image", ErrNothing, other)
	case e.get(varFailed) == other && !force:
		return Status{}, fmt.Errorf("slot %s, %s, did not become ready before: --force tries it again", other, e.version(other))
	}
	e.set(varDefault, booted)
	e.set(varFailed, "")
	e.setTrial(other, Tries)
	if err := s.store(e); err != nil {
		return Status{}, err
	}
	return s.Status()
}

// confirmedBoot returns the booted slot and the variables, or ErrTrial if that slot is on trial.
func (s *System) confirmedBoot() (booted string, e *grubEnv, err error) {
	if booted, err = s.Booted(); err != nil {
		return "", nil, err
	}
	if e, err = s.environment(); err != nil {
		return "", nil, err
	}
	if e.get(varTry) == booted {
		return "", nil, fmt.Errorf("%w of slot %s: wait until lunard is ready, which ends the trial", ErrTrial, booted)
	}
	return booted, e, nil
}

// Trial reports whether the current boot awaits Confirm.
func (s *System) Trial() (bool, error) {
	st, err := s.Status()
	return st.Trial, err
}

// Confirm makes the booted slot the default once ready returns nil. If a trial exceeds Timeout, the
// error wraps context.DeadlineExceeded and the caller restarts the machine. A damaged environment
// block is rewritten with only this slot's version.
func (s *System) Confirm(ctx context.Context, version string, ready func(context.Context) error) error {
	booted, err := s.Booted()
	if err != nil {
		return err
	}
	trial, err := s.Trial()
	damaged := errors.Is(err, ErrEnvironment)
	if err != nil && !damaged {
		return err
	}
	if trial {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.Timeout())
		defer cancel()
	}
	if err := ready(ctx); err != nil {
		return fmt.Errorf("lunard is not ready: %w", err)
	}
	unlock, err := s.waitLock(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = unlock() }()
	e, err := s.environment()
	if errors.Is(err, ErrEnvironment) {
		e, err = &grubEnv{}, nil
		e.setVersion(booted, version)
	}
	if err != nil {
		return err
	}
	return s.recordTrialResult(e, booted, damaged)
}

func (s *System) recordTrialResult(e *grubEnv, booted string, damaged bool) error {
	switch try := e.get(varTry); {
	case try == booted, damaged:
		e.set(varDefault, booted)
		e.setTrial("", 0)
	case try != "" && e.triesLeft() == 0: // out of tries, but the loader has not recorded it
		e.set(varFailed, try)
		e.setTrial("", 0)
	default:
		return nil
	}
	return s.store(e)
}

// lockPoll is how often a lock that is held is tried again.
const lockPoll = 100 * time.Millisecond

// waitLock takes the update lock, waiting until ctx ends.
func (s *System) waitLock(ctx context.Context) (unlock func() error, err error) {
	for {
		c, err := s.lock()
		if err == nil {
			return c.Close, nil
		}
		if !errors.Is(err, ErrBusy) {
			return nil, err
		}
		if err := clock.Sleep(ctx, lockPoll); err != nil {
			return nil, err
		}
	}
}
