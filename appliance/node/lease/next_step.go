package lease

import "time"

// deadlineState is what an ioDeadline remembers between its steps.
type deadlineState struct {
	at       int64 // CLOCK_BOOTTIME, ns; 0: there is no session
	lost     bool  // a session was lost since the last step
	stopped  bool  // I/O was stopped
	resuming bool  // resuming waits for the I/O of an earlier incarnation to drain
}

// deadlineFacts is all that the choice of an ioDeadline's step depends on.
type deadlineFacts struct {
	deadlineState
	now    int64 // CLOCK_BOOTTIME, ns
	margin time.Duration
}

// left returns the time until the margin begins.
func (f deadlineFacts) left() time.Duration { return time.Duration(f.at-f.now) - f.margin }

// expiring reports whether there is no session, or it ends within the margin.
func (f deadlineFacts) expiring() bool { return f.at == 0 || f.left() <= 0 }

// expired reports whether I/O is stopped and there is no session under which it could resume.
func (f deadlineFacts) expired() bool { return f.stopped && f.expiring() }

// willStop reports whether the next expiry or loss of the session stops I/O. Otherwise an earlier stop counts for it.
func (s deadlineState) willStop() bool { return !s.stopped || s.resuming }

// ioStep is one step of an ioDeadline. At most one of stop and resume is set.
type ioStep struct {
	stop   bool
	resume bool          // once the drain is over
	wait   time.Duration // until the next step
	after  deadlineState
}

// chooseIOStep decides whether I/O stops or resumes. A lost session stops I/O even if a new one
// exists already, because the lost one is fenced.
func chooseIOStep(f deadlineFacts) ioStep {
	gone := f.expiring() || f.lost
	s := ioStep{stop: gone && f.willStop(), resume: !gone && f.stopped}
	s.after = deadlineState{at: f.at, stopped: gone || f.stopped, resuming: s.resume}
	switch {
	case f.expiring():
		s.wait = f.margin
	case !f.lost: // else the next step follows at once, and resumes under the new session
		s.wait = f.left()
	}
	return s
}
