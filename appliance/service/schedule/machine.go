package schedule

import (
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

const (
	// maxClockWait bounds the wait for a clock that went back. Within it no time is due twice; a
	// longer step is taken for a correction, and the schedule continues from the new time.
	maxClockWait = 2 * time.Hour
	maxMissed    = 1000 // counted after an outage
	maxFailures  = 5    // attempts of a run that fail or are interrupted

	firstRetry      = time.Minute // after a failure; each further wait is four times as long
	longestPostpone = 10 * time.Minute

	// maxPauseDelay bounds how late a run that pauses I/O may start. Its time was chosen for that pause.
	maxPauseDelay = time.Hour
)

// nodeState is what a node knows when it looks at a schedule.
type nodeState struct {
	self records.ScheduleOwner
	now  time.Time // by its own clock, in whole seconds

	uptime uptime

	// These two must be at least as new as the record.
	ownerPresent bool // the owner's incarnation has its session
	preferred    bool // this node suits the schedule better than the owner

	working bool           // an attempt of this node has not returned
	result  *attemptResult // of its last attempt, unless that is recorded
	backoff bool           // the delay after its last attempt has not passed
	queued  bool           // other schedules' attempts must end first
}

// attemptResult is the outcome of one attempt.
type attemptResult struct {
	run    int64
	result string // as in api.ScheduleRun; empty: something is busy or away, so nothing was done
	text   string
	final  bool // a failure that is not to be retried

	skipped bool // nothing was saved, so it is no success even with the result "warning"
}

// stepAction is what the caller of advance must do.
type stepAction int

const (
	stepNone     stepAction = iota
	stepStore               // swap the record
	stepTakeOver            // likewise; it has a new owner
	stepRecord              // swap the record and, if that succeeds, forget the result
	stepStart               // swap the record and, if that succeeds, start an attempt
)

// advance makes at most one change to s. Each change also measures the time. After stepNone, s must be discarded.
func advance(s *records.Schedule, c *calendar, n *nodeState) stepAction {
	mustStore := s.Owner == n.self && needsMeasure(s, n)
	if makesCopies(s.Task) {
		measure(&s.Pace, n)
	}
	action := advanceRun(s, c, n)
	if action == stepNone && mustStore {
		return stepStore
	}
	return action
}

func advanceRun(s *records.Schedule, c *calendar, n *nodeState) stepAction {
	switch {
	case n.working:
		return stepNone
	case s.Owner != n.self:
		if n.ownerPresent && (s.Current.Running || !n.preferred) {
			return stepNone
		}
		s.Owner = n.self
		return stepTakeOver
	case s.Current.Running && n.result != nil && n.result.run == s.Current.Number:
		recordAttempt(s, c, n.now, n.result)
		return stepRecord
	case s.Current.Running:
		recordInterruption(s, n.now)
		return stepStore
	case s.Paused:
		return stepNone
	case s.Cursor.Sub(n.now) > maxClockWait:
		s.Cursor = n.now
		return stepStore
	}
	return startRun(s, c, n)
}

// startRun begins a run that is due or requested, and starts the current run's next attempt if it may.
func startRun(s *records.Schedule, c *calendar, n *nodeState) stepAction {
	action, missed := stepNone, false
	if s.Requested || isDue(s, c, n.now) {
		missed = !s.Requested && c.next(n.now.Add(-maxPauseDelay)).After(n.now)
		beginRun(s, c, n.now)
		action = stepStore
	}
	if s.Current.Number == 0 {
		return action
	}
	if pausesIO(s.Task) && (missed || n.now.Sub(s.Current.Started) > maxPauseDelay) {
		text := "it could not start within an hour"
		if s.Current.Text != "" {
			text += " (" + s.Current.Text + ")"
		}
		s.Current.Node = n.self.Node
		endRun(s, n.now, api.RunFailed, text+", and waits for its next time because it pauses I/O; "+
			"to run it now: lunarctl schedule run "+s.Name)
		return stepStore
	}
	fresh := s.Current.Failures+s.Current.Postponed == 0
	if n.queued || n.backoff && !fresh {
		return action
	}
	s.Current.Running, s.Current.Node = true, n.self.Node
	return stepStart
}

func pausesIO(task string) bool { return task == api.TaskCheck || task == api.TaskRepair }

func isDue(s *records.Schedule, c *calendar, now time.Time) bool { return !c.next(s.Cursor).After(now) }

// overruns reports whether the current run delays the next one because it takes too long, and not
// only because it began late or by hand.
func overruns(s *records.Schedule, c *calendar, now time.Time) bool {
	next := c.next(s.Cursor)
	return !next.After(now) && (now.Sub(next) > lateAfter || now.Sub(s.Current.Started) >= c.next(next).Sub(next))
}

// isClaimed reports whether node may still work on the run of that number.
func isClaimed(s *records.Schedule, node records.ScheduleOwner, run int64) bool {
	return s.Owner == node && s.Current.Number == run && s.Current.Running && !s.Paused
}

// beginRun makes one run stand for all times that have passed, and for a run that has not ended.
func beginRun(s *records.Schedule, c *calendar, now time.Time) {
	previous := s.Last
	if s.Current.Number != 0 {
		previous = s.Current
	}
	run := records.ScheduleRun{Number: previous.Number + 1, Due: now, Started: now, NumberFloor: s.ReservedNumber}
	run.Extra = isExtra(s, c, now, isDue(s, c, now))
	if passed := c.count(s.Cursor, now, maxMissed+1); passed > 0 {
		run.Due, run.Missed, s.Cursor = c.next(s.Cursor), passed-1, now
		if previous.Number > s.Last.Number { // it has no result, which would have had its own alert
			run.Due, run.Missed = previous.Due, min(previous.Missed+passed, maxMissed)
		}
	}
	// A repeated attempt recognizes its snapshot by Started, so close runs must differ in it.
	if ahead := previous.Started.Sub(now); ahead >= 0 && ahead < time.Minute {
		run.Started = previous.Started.Add(time.Second)
	}
	s.Current, s.Requested = run, false
}

func recordAttempt(s *records.Schedule, c *calendar, now time.Time, r *attemptResult) {
	s.Current.Running, s.Current.Text = false, r.text
	switch r.result {
	case "":
		s.Current.Postponed++
	case api.RunFailed:
		s.Current.Failures++
		retry := s.Current
		endRun(s, now, r.result, r.text)
		if !r.final && retry.Failures < maxFailures {
			s.Current = retry
		}
	default:
		s.Current.Overran = overruns(s, c, now)
		if !r.skipped {
			s.LastOK = s.Current.Started
		}
		endRun(s, now, r.result, r.text)
	}
}

// recordInterruption counts an attempt whose result is lost, so that work that ends the daemon does
// not go from node to node for ever.
func recordInterruption(s *records.Schedule, now time.Time) {
	s.Current.Running, s.Current.Text = false, "interrupted on node "+s.Current.Node
	if s.Current.Failures++; s.Current.Failures >= maxFailures {
		endRun(s, now, api.RunFailed, s.Current.Text)
	}
}

func endRun(s *records.Schedule, now time.Time, result, text string) {
	s.Last, s.Current = s.Current, records.ScheduleRun{}
	s.Last.Running, s.Last.Ended, s.Last.Result, s.Last.Text = false, now, result, text
}

// setPaused pauses a schedule and cancels its run, or resumes it without catching up.
func setPaused(s *records.Schedule, paused bool, now time.Time) {
	if s.Paused && !paused {
		s.Cursor = now
	}
	if paused && s.Current.Number != 0 {
		endRun(s, now, api.RunFailed, "canceled by a pause")
	}
	s.Paused, s.Requested = paused, s.Requested && !paused
}

// retryDelay returns how long a run waits after the attempt r, which it has recorded.
func retryDelay(run *records.ScheduleRun, r *attemptResult) time.Duration {
	switch {
	case run.Number == 0:
		return 0
	case r.result == "":
		return min(time.Second<<min(run.Postponed-1, 20), longestPostpone)
	}
	return firstRetry << (2 * (run.Failures - 1))
}

// conflicts reports whether attempts of two schedules must not overlap. Snapshots do not wait for
// backups and TRIM, which may take hours.
func conflicts(a, b *records.Schedule) bool {
	pair := func(x, y string) bool { return a.Task == x && b.Task == y || a.Task == y && b.Task == x }
	if a.Task == api.TaskVerify || b.Task == api.TaskVerify { // it needs no volume, and is safe beside a backup
		return a.Task == b.Task && a.To == b.To
	}
	if a.Task == api.TaskVerifyMirror || b.Task == api.TaskVerifyMirror { // it reads beneath the file system
		return a.Task == b.Task && a.VolumeID == b.VolumeID
	}
	if pair(api.TaskBackup, api.TaskBackup) {
		return a.To == b.To
	}
	return a.VolumeID == b.VolumeID && !pair(api.TaskSnapshot, api.TaskBackup) && !pair(api.TaskSnapshot, api.TaskTrim)
}
