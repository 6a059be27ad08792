package schedule

import (
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

func TestRetries(t *testing.T) {
	c := must(parseCalendar("daily", "UTC"))
	for _, want := range []struct {
		result  *attemptResult
		seconds []int // after each attempt
		problem string
	}{
		{&attemptResult{run: 1, result: api.RunFailed, text: "full"}, []int{60, 240, 960, 3840, 0}, "n1: full"},
		{&attemptResult{run: 1, result: api.RunFailed, final: true}, []int{0}, "failed"},
		{&attemptResult{run: 1, text: "offline"}, []int{1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600},
			"retried on node n1: offline"},
		{nil, []int{0, 0, 0, 0, 0}, "failed on node n1: interrupted"},
	} {
		s, n := &records.Schedule{Cursor: utc("2026-01-01T12:00")}, &nodeState{now: utc("2026-01-02T00:00"), result: want.result}
		n.self.Node = "n1"
		s.Owner = n.self
		var seconds []int
		for len(seconds) < 12 && advance(s, c, n) == stepStart {
			var delay time.Duration
			if advance(s, c, n) == stepRecord {
				delay = retryDelay(&s.Current, n.result)
			}
			if advance(s, c, &nodeState{self: n.self, now: n.now, backoff: true}) != stepNone {
				t.Fatal("an attempt starts before its delay has passed")
			}
			seconds, n.now = append(seconds, int(delay.Seconds())), n.now.Add(delay)
		}
		if p := troubleOf(s, c, n.now); !slices.Equal(seconds, want.seconds) || !strings.Contains(p.Text, want.problem) {
			t.Errorf("%v, %q; want %v, %q", seconds, p.Text, want.seconds, want.problem)
		}
	}
}

// A check that an outage has delayed must not pause I/O in the working day.
func TestLateRunDoesNotPauseIO(t *testing.T) {
	c, due := must(parseCalendar("02:00", "UTC")), utc("2026-01-02T02:00")
	for name, run := range map[string]struct {
		task                 string
		delay                time.Duration
		requested, postponed bool
		queued               bool
		want                 stepAction
	}{
		"slightly late":          {task: api.TaskCheck, delay: 59 * time.Minute, want: stepStart},
		"missed check":           {task: api.TaskCheck, delay: 8 * time.Hour, want: stepStore},
		"missed repair":          {task: api.TaskRepair, delay: 8 * time.Hour, want: stepStore},
		"missed trim":            {task: api.TaskTrim, delay: 8 * time.Hour, want: stepStart},
		"back for the next time": {task: api.TaskCheck, delay: day, want: stepStart},
		"requested":              {task: api.TaskCheck, delay: 8 * time.Hour, requested: true, want: stepStart},
		"briefly offline":        {task: api.TaskCheck, delay: time.Minute, postponed: true, want: stepStart},
		"long offline":           {task: api.TaskCheck, delay: 8 * time.Hour, postponed: true, want: stepStore},
		"briefly queued":         {task: api.TaskCheck, delay: time.Minute, queued: true, want: stepStart},
		"long queued":            {task: api.TaskCheck, delay: 8 * time.Hour, queued: true, want: stepStore},
	} {
		s := &records.Schedule{Task: run.task, Cursor: due.Add(-time.Hour), Requested: run.requested}
		if run.postponed {
			beginRun(s, c, due)
			recordAttempt(s, c, due, &attemptResult{text: "offline"})
		}
		if run.queued {
			advance(s, c, &nodeState{now: due, queued: true})
		}
		n := &nodeState{now: due.Add(run.delay)}
		if got := advance(s, c, n); got != run.want {
			t.Errorf("%s: step %d, want %d", name, got, run.want)
		}
		if run.want == stepStart {
			continue
		}
		if text := troubleOf(s, c, n.now).Text; !strings.Contains(text, "could not start") ||
			strings.Contains(text, "(offline)") != run.postponed {
			t.Errorf("%s: the alert is %q", name, text)
		}
		if advance(s, c, n) != stepNone || advance(s, c, &nodeState{now: due.Add(day)}) != stepStart {
			t.Errorf("%s: the schedule does not wait for its next time", name)
		}
	}
}

// A schedule whose runs take 70 minutes has one alert, not one for each run.
func TestSlowScheduleKeepsItsAlert(t *testing.T) {
	c, start := must(parseCalendar("hourly", "UTC")), utc("2026-01-01T00:00")
	s := &records.Schedule{Cursor: start}
	for now := start; now.Sub(start) < day; now = now.Add(time.Minute) {
		for action := stepStore; action != stepNone; {
			action = advance(s, c, &nodeState{now: now, result: &attemptResult{run: s.Current.Number, result: api.RunOK},
				working: s.Current.Running && now.Sub(s.Current.Started) < 70*time.Minute})
			if text := troubleOf(s, c, now).Text; strings.Contains(text, "cannot keep up") != (now.Sub(start) >= 2*time.Hour) {
				t.Fatalf("at %v: %q", now, text)
			}
		}
	}
}
