package alerts

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
)

// Times, as multiples of the delay for which a problem must last.
const (
	endDelays     = 2  // a problem must be absent for so long
	messageDelays = 2  // between two messages to a channel
	retryDelays   = 10 // the longest pause after a failed attempt
)

// Each ending of a problem within flapWindow doubles the time for which it must be absent.
const (
	flapWindow   = 24 * time.Hour
	maxDoublings = 6
)

// deliveryPlanner decides when a problem becomes an alert and when a channel gets a message. It
// holds only what may be lost with its node: a new planner starts all delays again.
type deliveryPlanner struct {
	delay    time.Duration
	present  map[string]time.Time        // by key: since when a problem is there
	absent   map[string]time.Time        // by key: since when an active alert's problem is gone
	attempts map[string]*channelAttempts // by the channel's ID
	silences []api.Silence               // in effect for the next observation
}

// channelAttempts tracks the deliveries to one channel.
type channelAttempts struct {
	running  bool
	failures int              // in a row
	next     time.Time        // the earliest start of the next
	last     *deliveryAttempt // the last that has ended
	unsaved  bool             // the stored journal lacks the outcome of last
	deferred deferredMail
}

// deliveryAttempt is one attempt to send a message.
type deliveryAttempt struct {
	channel  records.AlertChannel
	message  api.AlertMessage
	count    int64 // the journal's Count that the message reaches
	failures int   // of the attempts before it
	deferred deferredMail
	retry    bool // deferred is due; message may then have no alerts
	outcome  deliveryResult
	ended    time.Time
}

// deliveryResult is the result of a delivery. It is accepted and a failure if only some recipients got it.
type deliveryResult struct {
	Accepted bool   `json:"accepted"`
	Failure  string `json:"failure,omitempty"`

	Deferred []string `json:"deferred,omitempty"` // the recipients of an accepted mail that are to be tried again
}

func newPlanner(delay time.Duration) *deliveryPlanner {
	return &deliveryPlanner{delay: delay, attempts: map[string]*channelAttempts{}}
}

// interrupt starts all delays again, after a time without observations.
func (p *deliveryPlanner) interrupt() { p.present, p.absent = nil, nil }

// observe records in j the problems that have begun, become critical or ended. problems has the
// worst first. Alerts whose keys have a prefix in unknown do not end.
func (p *deliveryPlanner) observe(j *alertJournal, problems []api.Problem, unknown []string, now time.Time) {
	present, absent := map[string]time.Time{}, map[string]time.Time{}
	for _, problem := range bounded(j, withoutSilenced(j, grouped(problems), p.silences)) {
		since := cmp.Or(p.present[problem.Key], now)
		present[problem.Key] = since
		switch old, active := j.active(problem.Key); {
		case !active && now.Sub(since) >= p.delay:
			j.record(api.Alert{Problem: problem, Since: since.UTC()})
		case active && old.Health != api.HealthCritical && problem.Health == api.HealthCritical:
			j.record(api.Alert{Problem: problem, Since: old.Since})
		}
	}
	for _, a := range slices.Clone(j.Active) {
		_, lasts := present[a.Key]
		if lasts || slices.ContainsFunc(unknown, func(prefix string) bool { return strings.HasPrefix(a.Key, prefix) }) {
			continue
		}
		since := cmp.Or(p.absent[a.Key], now)
		absent[a.Key] = since
		if now.Sub(since) >= (endDelays*p.delay)<<min(j.endings(a.Key, now.Add(-flapWindow)), maxDoublings) {
			a.Ended = since.UTC()
			j.record(a)
		}
	}
	p.present, p.absent = present, absent
}

// grouped drops notices and merges the problems of one key into the first.
func grouped(problems []api.Problem) (out []api.Problem) {
	counts := map[string]int{}
	for _, p := range problems {
		if p.Health != api.HealthWarning && p.Health != api.HealthCritical {
			continue
		}
		if counts[p.Key]++; counts[p.Key] == 1 {
			p.About, p.Text = oneLine(p.About), oneLine(p.Text)
			p.Advice = oneLine(cmp.Or(p.Advice, problemkind.DefaultAdvice))
			out = append(out, p)
		}
	}
	for i := range out {
		if more := counts[out[i].Key] - 1; more > 0 {
			out[i].Text += fmt.Sprintf(" (and %d more like it)", more)
		}
	}
	return out
}

// bounded replaces the problems for which j has no room by one that counts them.
func bounded(j *alertJournal, problems []api.Problem) (out []api.Problem) {
	room := maxActive - len(j.Active)
	var rest []api.Problem
	for _, p := range problems {
		if _, active := j.active(p.Key); !active {
			if room--; room < 0 {
				rest = append(rest, p)
				continue
			}
		}
		out = append(out, p)
	}
	if len(rest) == 0 {
		return out
	}
	more := problemkind.MoreProblems.Newf(problemkind.Subject{},
		"%d more problems, such as: %s", len(rest), rest[0].Text)
	more.Health = rest[0].Health
	return append(out, more)
}

// update brings the cursors of j up to date with the channels and the deliveries that have ended.
func (p *deliveryPlanner) update(j *alertJournal, channels []records.AlertChannel) {
	j.setChannels(channels)
	maps.DeleteFunc(p.attempts, func(id string, a *channelAttempts) bool { _, ok := j.Cursors[id]; return !ok && !a.running })
	for _, c := range channels {
		at, a := j.Cursors[c.ID], cmp.Or(p.attempts[c.ID], &channelAttempts{})
		if a.unsaved && a.last.count >= at.Count {
			at.Version, at.Failure = a.last.channel.Version, a.last.outcome.Failure
			if a.last.outcome.Accepted {
				at.Started, at.Count, at.Sent = true, a.last.count, a.last.ended.UTC()
			}
			j.Cursors[c.ID] = at
		}
		if alerts, _ := j.unsent(c); len(alerts) == 0 && !a.running {
			if !at.Started {
				at.Failure = "" // no retry is left that would clear it
			}
			at.Started, at.Count = true, j.Count // skips the changes below its level
			j.Cursors[c.ID] = at
		}
	}
}

// due returns the deliveries to start now. The caller has stored j after update, and passes each
// delivery to finish.
func (p *deliveryPlanner) due(j *alertJournal, channels []records.AlertChannel, now time.Time) (out []*deliveryAttempt) {
	for _, c := range channels {
		a := cmp.Or(p.attempts[c.ID], &channelAttempts{})
		if !a.running && a.last != nil && a.last.channel.Version != c.Version {
			a = &channelAttempts{} // new settings are tried at once
		}
		p.attempts[c.ID], a.unsaved = a, false
		alerts, omitted := j.unsent(c)
		retry := len(a.deferred.to) > 0 && !now.Before(a.deferred.next)
		if a.running || now.Before(a.next) || len(alerts) == 0 && !retry {
			continue
		}
		a.running = true
		out = append(out, &deliveryAttempt{
			channel: c, message: api.AlertMessage{Alerts: alerts, Omitted: omitted}, count: j.Count, failures: a.failures,
			deferred: a.deferred, retry: retry,
		})
	}
	return out
}

// finish notes that a delivery has its outcome.
func (p *deliveryPlanner) finish(d *deliveryAttempt, now time.Time) {
	d.ended = now
	a := &channelAttempts{last: d, unsaved: true, next: now.Add(messageDelays * p.delay)}
	a.deferred = d.deferred.planned(now, p.delay)
	if !d.outcome.Accepted && len(d.message.Alerts) > 0 {
		a.failures = d.failures + 1
		a.next = now.Add(time.Duration(min(a.failures, retryDelays)) * p.delay)
	}
	p.attempts[d.channel.ID] = a
}
