package main

import (
	"context"
	"fmt"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
	"lunar/internal/clock"
)

// A watch asks often at first, so that a short move ends promptly, and then every maxMovePoll.
const (
	minMovePoll = 20 * time.Millisecond
	maxMovePoll = 500 * time.Millisecond

	moveCallLimit = 15 * time.Second
	// moveSilenceLimit is how long a watch outlasts a node that does not answer, as during its restart.
	moveSilenceLimit = 5 * time.Minute
)

// moveWatch polls a node, and keeps a line of progress on a terminal.
type moveWatch struct {
	*moveRun
	subject string // such as "the move"
	advice  string // how to follow and to cancel it

	told map[string]string // the last hindrance that was printed, by a move's ID
}

// isTransient reports whether another call may succeed.
func isTransient(err error) bool {
	switch api.CodeOf(err) {
	case api.Unreachable, api.Unavailable, api.TooMany, api.Failed:
		return true
	}
	return false
}

// run calls poll until it reports the end.
func (w *moveWatch) run(ctx context.Context, poll func(context.Context) (ended bool, err error)) error {
	defer w.show("")
	start := time.Now()
	answered, warned := start, false
	for {
		limited, cancel := context.WithTimeout(ctx, moveCallLimit)
		ended, err := poll(limited)
		cancel()
		switch {
		case err == nil && ended:
			return nil
		case err == nil:
			answered, warned = time.Now(), false
		case ctx.Err() != nil:
		case !isTransient(err):
			return err
		case time.Since(answered) > moveSilenceLimit:
			return api.Errorf(api.Unreachable, "no answer for %v, but %s continues: %v",
				moveSilenceLimit, w.subject, err).WithHint("%s", w.advice)
		case !warned:
			w.tell("still trying, since %s continues: %v", w.subject, err)
			warned = true
		}
		if clock.Sleep(ctx, min(max(time.Since(start)/50, minMovePoll), maxMovePoll)) != nil {
			return api.Errorf(api.Failed, "interrupted, but %s continues", w.subject).WithHint("%s", w.advice)
		}
	}
}

// show replaces the line of progress.
func (w *moveWatch) show(line string) {
	if !terminal.Is(w.err) {
		return
	}
	if width := display.Width(w.err); width > 1 {
		line = fmt.Sprintf("%.*s", width-1, line)
	}
	_, _ = display.Fprintf(w.err, clearLine+"%s", line)
}

// tell prints a line that stays.
func (w *moveWatch) tell(format string, args ...any) {
	w.show("")
	w.noticeUnlessJSON(format, args...)
}

// tellHindrance prints what hinders a move that has begun, once.
func (w *moveWatch) tellHindrance(m *api.ImageMove) {
	text := moveHindrance(m)
	if text == "" || text == w.told[m.ID] || m.State == api.MoveQueued || w.cancel {
		return
	}
	if w.told == nil {
		w.told = map[string]string{}
	}
	w.told[m.ID] = text
	w.tell("%s: %s", m.From, text)
}

// rateMeter measures from the first progress that it sees, since a move may have been queued for long.
type rateMeter struct {
	since time.Time
	base  int64
}

// describe returns the share that is done and, once they are known, the rate and the time left.
func (r *rateMeter) describe(done, total int64, now time.Time) string {
	text := fmt.Sprintf("%d%% of %s", percent(done, total), api.RoundSize(total))
	if r.base == 0 || done < r.base {
		r.since, r.base = now, done
	}
	took := now.Sub(r.since)
	if done == r.base || took < time.Second {
		return text
	}
	rate := float64(done-r.base) / took.Seconds()
	left := time.Duration(min(float64(total-done)/rate, 1e9) * float64(time.Second))
	return fmt.Sprintf("%s, %s/s, %v left", text, api.RoundSize(int64(rate)), left.Round(time.Second))
}

// follow updates m until it has ended.
func (c *moveRun) follow(ctx context.Context, m *api.ImageMove) error {
	if m.State.Ended() {
		return nil
	}
	name := terminal.ShellWord(m.From)
	w := moveWatch{moveRun: c, subject: "the move", advice: fmt.Sprintf(
		"follow it: lunarctl image move %s --watch; stop it: lunarctl image move %s --cancel", name, name)}
	var meter rateMeter
	err := w.run(ctx, func(ctx context.Context) (bool, error) {
		now, err := c.client.ImageMove(ctx, m.ID)
		if err != nil {
			return false, err
		}
		*m = now
		w.tellHindrance(m)
		w.show(fmt.Sprintf("%s: %s, %s", m.From, m.State, meter.describe(m.Done, m.Total, time.Now())))
		return m.State.Ended(), nil
	})
	if api.CodeOf(err) == api.NotFound {
		return api.Errorf(api.OutcomeUnknown, "the move of %s has ended, and is no longer listed", m.From).
			WithHint("`lunarctl log` shows what was done")
	}
	return err
}
