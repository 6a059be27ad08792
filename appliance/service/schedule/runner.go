package schedule

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
)

const (
	maxParallel   = 4                      // attempts of one kind of task on a node
	databasePause = 500 * time.Millisecond // after the database has failed
)

// nodeRunner drives the machine for all schedules on one node. One goroutine uses it.
type nodeRunner struct {
	svc *Service
	m   *lease.Membership

	tracked map[string]*trackedSchedule // by ID
	readAt  time.Time                   // zero: the records are outdated
	changed chan struct{}               // capacity 1
	running sync.WaitGroup
}

// trackedSchedule is a schedule's record with what this node alone knows about it.
type trackedSchedule struct {
	record   records.Schedule
	calendar *calendar // nil if this release cannot read it
	deleted  bool

	attempt   *runningAttempt
	result    *attemptResult
	written   runPoints    // belongs to the attempt while there is one
	startedAt time.Time    // of the last attempt; monotonic
	retryAt   time.Time    // monotonic
	reported  *api.Problem // nil: unknown
}

type runningAttempt struct {
	claim  records.Schedule
	cancel context.CancelFunc
	done   chan *attemptResult // capacity 1; nil if it was canceled
}

// Run runs the schedules that fall to this node until ctx ends or the daemon begins to stop. It
// then cancels its attempts, which the next owner repeats, and waits for them.
func (svc *Service) Run(ctx context.Context, m *lease.Membership) {
	if svc.deps.Witness {
		return
	}
	r := &nodeRunner{svc: svc, m: m, tracked: map[string]*trackedSchedule{}, changed: make(chan struct{}, 1)}
	defer r.running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.running.Go(func() { m.Repeat(ctx, "schedules", func() error { return svc.deps.Store.Watch(ctx, r.kick) }) })
	r.running.Go(func() {
		select {
		case <-svc.deps.Shutdown.Begun():
			cancel()
		case <-ctx.Done():
		}
	})
	for ctx.Err() == nil {
		wait := svc.clock.pollInterval()
		if err := r.pass(ctx); err != nil {
			svc.deps.Log.Debug("schedules wait for the database", "error", err)
			wait, r.readAt = databasePause, time.Time{}
		} else if len(r.tracked) == 0 {
			wait = store.RereadEvery
		}
		select {
		case <-r.changed:
			r.readAt = time.Time{}
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}

// kick makes the runner read the records again. Any goroutine may call it.
func (r *nodeRunner) kick() {
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

// pass advances each schedule by one step. Those that ran least recently come first, so that one
// that cannot keep up starves no other.
func (r *nodeRunner) pass(ctx context.Context) error {
	err := r.read(ctx)
	self := records.ScheduleOwner{Node: r.svc.deps.Node, Incarnation: r.m.Session.Incarnation()}
	all := slices.SortedFunc(maps.Values(r.tracked), func(a, b *trackedSchedule) int {
		return cmp.Or(a.startedAt.Compare(b.startedAt), cmp.Compare(a.record.Name, b.record.Name))
	})
	for _, t := range all {
		t.superviseAttempt(self)
	}
	if err != nil || self.Incarnation == 0 {
		return err
	}
	for _, t := range all {
		if t.deleted {
			r.forget(ctx, t)
		} else if t.calendar != nil && slices.Contains(knownTasks, t.record.Task) {
			if err := r.step(ctx, t, self); err != nil {
				return err
			}
		}
	}
	return nil
}

// read refreshes the records if they may have changed.
func (r *nodeRunner) read(ctx context.Context) error {
	if time.Since(r.readAt) < store.RereadEvery {
		return nil
	}
	all, err := r.svc.deps.Store.List(ctx)
	if err != nil {
		return err
	}
	r.readAt = time.Now()
	r.svc.known.Store(&all)
	for _, t := range r.tracked {
		t.deleted = true
	}
	for _, s := range all {
		t := cmp.Or(r.tracked[s.ID], &trackedSchedule{})
		if s.When != t.record.When || s.Zone != t.record.Zone || s.CronRules != t.record.CronRules {
			if t.calendar, err = calendarOf(&s); err != nil {
				r.svc.deps.Log.Error("this node cannot run a schedule", "schedule", s.Name, "error", err)
			}
		}
		r.tracked[s.ID], t.record, t.deleted = t, s, false
	}
	return nil
}

// superviseAttempt collects the result of an attempt, or cancels one that has lost its claim.
func (t *trackedSchedule) superviseAttempt(self records.ScheduleOwner) {
	a := t.attempt
	if a == nil {
		return
	}
	select {
	case t.result = <-a.done:
		t.attempt = nil
	default:
		if t.deleted || !isClaimed(&t.record, self, a.claim.Current.Number) {
			a.cancel()
		}
	}
}

// forget drops a deleted schedule, and an alert that was raised during its deletion.
func (r *nodeRunner) forget(ctx context.Context, t *trackedSchedule) {
	if t.reported != nil && t.reported.Text != "" {
		r.svc.deps.Alerts.Resolve(ctx, alertKey(t.record.Name))
	}
	if t.reported = nil; t.attempt == nil {
		delete(r.tracked, t.record.ID)
	}
}

func (r *nodeRunner) step(ctx context.Context, t *trackedSchedule, self records.ScheduleOwner) error {
	r.report(ctx, t, self)
	s := t.record
	action := advance(&s, t.calendar, r.stateOf(t, self, r.m.View()))
	if action == stepNone {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	if action == stepTakeOver { // the last known view may be older than the owner's session
		view, err := r.m.Elections.View(limited)
		if s = t.record; err != nil || view.Nodes[self.Node].Incarnation != self.Incarnation ||
			advance(&s, t.calendar, r.stateOf(t, self, view)) != stepTakeOver {
			return err
		}
	}
	swapped, err := r.svc.deps.Store.Swap(limited, &s)
	if err != nil {
		return err
	}
	r.kick()
	if !swapped {
		return nil
	}
	r.logChange(ctx, t, &s)
	if t.record = s; action == stepRecord {
		t.retryAt = time.Now().Add(retryDelay(&s.Current, t.result))
	}
	if t.result = nil; action == stepStart {
		r.start(ctx, t)
	}
	return nil
}

func (r *nodeRunner) stateOf(t *trackedSchedule, self records.ScheduleOwner, view *elections.View) *nodeState {
	s := &t.record
	owner, present := view.Nodes[s.Owner.Node]
	now, up := r.svc.clock.read()
	return &nodeState{
		self: self, now: now, uptime: up,
		ownerPresent: present && owner.Incarnation == s.Owner.Incarnation,
		preferred:    suitability(s, view, self.Node) > suitability(s, view, s.Owner.Node),
		working:      t.attempt != nil, result: t.result,
		backoff: time.Now().Before(t.retryAt), queued: s.Owner == self && r.mustQueue(s),
	}
}

// suitability ranks a node as the owner of s. Even the lowest rank owns a schedule that nobody else
// takes, in order to raise its alert.
func suitability(s *records.Schedule, view *elections.View, node string) int {
	p, coordinator := view.Nodes[node], view.Assignments[s.VolumeID].Coordinator
	switch {
	case node == s.Node:
		return 4
	case p.Stopping || !view.Eligible(node, s.VolumeID):
		return 0
	case p.Draining:
		return 1
	case coordinator == nil || coordinator.Node != node:
		return 2
	}
	return 3
}

// mustQueue reports whether attempts on this node must end before one of s starts.
func (r *nodeRunner) mustQueue(s *records.Schedule) bool {
	sameTask := 0
	for _, other := range r.tracked {
		if a := other.attempt; a != nil && conflicts(s, &a.claim) {
			return true
		} else if a != nil && a.claim.Task == s.Task {
			sameTask++
		}
	}
	return sameTask >= maxParallel
}

func (r *nodeRunner) start(ctx context.Context, t *trackedSchedule) {
	ctx, cancel := context.WithCancel(api.WithAuthor(ctx, "schedule "+t.record.Name))
	a := &runningAttempt{claim: t.record, cancel: cancel, done: make(chan *attemptResult, 1)}
	written := t.written.begin(&t.record.Current)
	work := &taskAttempt{deps: &r.svc.deps, s: &a.claim, zone: t.calendar.zone, written: written}
	t.attempt, t.startedAt = a, time.Now()
	r.running.Go(func() {
		defer cancel()
		result := work.run(ctx)
		if ctx.Err() != nil {
			result = nil
		}
		a.done <- result
		r.kick()
	})
}

// report raises or resolves the alert of a schedule that this node owns.
func (r *nodeRunner) report(ctx context.Context, t *trackedSchedule, self records.ScheduleOwner) {
	if t.record.Owner != self {
		t.reported = nil
		return
	}
	p := r.svc.problem(&t.record, t.calendar)
	switch {
	case t.reported != nil && *t.reported == p:
	case p.Text == "":
		r.svc.deps.Alerts.Resolve(ctx, alertKey(t.record.Name))
	default:
		r.svc.deps.Alerts.Raise(ctx, p)
	}
	t.reported = &p
}

// logChange records what went wrong between t's record and s. The tasks log their own successes.
func (r *nodeRunner) logChange(ctx context.Context, t *trackedSchedule, s *records.Schedule) {
	var kind, text string
	switch was := &t.record; {
	case s.Cursor.Before(was.Cursor):
		kind, text = "schedule.clock", fmt.Sprintf("the clock went back from %s to %s", t.calendar.format(was.Cursor), t.calendar.format(s.Cursor))
	case s.Current.Number > was.Current.Number:
		kind, text = "schedule.missed", missedText(&s.Current, t.calendar)
	case s.Last != was.Last && s.Last.Result == api.RunSkipped && was.Last.Result == api.RunSkipped: // logged once
	case s.Last != was.Last && s.Last.Result != api.RunOK:
		kind, text = "schedule."+s.Last.Result, s.Last.Text
	case s.Current.Failures > was.Current.Failures:
		kind, text = "schedule.interrupted", s.Current.Text
	}
	if text != "" {
		r.svc.deps.Events.RecordAsync(ctx, records.Event{Kind: kind, Volume: r.svc.deps.Volumes.NameOf(s.VolumeID),
			Schedule: s.Name, Text: "schedule " + s.Name + ": " + text})
	}
}
