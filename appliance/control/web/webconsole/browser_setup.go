package webconsole

import (
	"context"
	"math"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

// countdownInterval is how often the remaining time of browser setup is reduced.
const countdownInterval = time.Minute

// BrowserSetup implements server.BrowserSetup.
func (s *Setup) BrowserSetup(ctx context.Context) (api.BrowserSetup, error) {
	state, err := s.db.WebSetupStore().Get(ctx)
	if err != nil || !state.On {
		return api.BrowserSetup{}, operation.APIError(err)
	}
	if s.awaitsFirstUser(ctx) {
		return api.BrowserSetup{On: true}, nil
	}
	return api.BrowserSetup{On: true, Expires: time.Now().Add(state.Left).UTC().Truncate(time.Minute)}, nil
}

// SetBrowserSetup implements server.BrowserSetup.
func (s *Setup) SetBrowserSetup(ctx context.Context, r api.BrowserSetup) error {
	if err := s.turn(ctx, r.On); err != nil {
		return operation.APIError(err)
	}
	text := "browser setup is off, and its join codes are revoked"
	if r.On {
		text = "browser setup is on for a day: console administrators can admit nodes"
	}
	s.events.Record(ctx, records.Event{Kind: "web.setup", Text: text})
	return nil
}

// Problems is a health.ClusterSource. It reports that browser setup is on.
func (s *Setup) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	kind, subject := problemkind.BrowserSetupOn, problemkind.Subject{}
	setup, err := s.BrowserSetup(ctx)
	const text = "browser setup is on, so console administrators are as powerful as root; it ends "
	switch {
	case err != nil:
		return nil, []string{kind.Key(subject)}
	case !setup.On:
		return nil, nil
	case setup.Expires.IsZero():
		return []api.Problem{kind.Newf(subject, text+"a day after the first user is created")}, nil
	}
	hours := max(1, int(math.Ceil(time.Until(setup.Expires).Hours())))
	return []api.Problem{kind.Newf(subject, text+"within %d h", hours)}, nil
}

// awaitsFirstUser reports whether this is a new appliance at which nobody can be signed in yet.
func (s *Setup) awaitsFirstUser(ctx context.Context) bool {
	p, err := s.OneTimePassword(ctx)
	return err == nil && p.Password != "" && p.Expires.IsZero() && !s.SingleSignOn
}

// turn turns browser setup on for its whole life, or off.
func (s *Setup) turn(ctx context.Context, on bool) error {
	if err := s.finishRevocation(ctx); err != nil { // or the tokens of the last period would pass into the next
		return err
	}
	err := store.RetryOnConflict(func() (bool, error) {
		state, err := s.db.WebSetupStore().Get(ctx)
		if err != nil || !on && !state.On {
			return true, err
		}
		next := records.WebSetup{On: on, Left: records.WebSetupLife, Revoking: !on, Version: state.Version}
		return s.db.WebSetupStore().Replace(ctx, next)
	})
	if err != nil || on {
		return err
	}
	return s.finishRevocation(ctx)
}

// finishRevocation revokes the join tokens of a browser setup that has ended. No more can be created by then.
func (s *Setup) finishRevocation(ctx context.Context) error {
	state, err := s.db.WebSetupStore().Get(ctx)
	if err != nil || !state.Revoking {
		return err
	}
	if err := s.db.RevokeBrowserTokens(ctx); err != nil {
		return err
	}
	_, err = s.db.WebSetupStore().Replace(ctx, records.WebSetup{Version: state.Version})
	return err
}

// Countdown is one node's part in the expiry of browser setup. A node subtracts only the time for which it has seen
// the state unchanged, by its monotonic clock. So no time counts twice, however many nodes run.
type Countdown struct {
	seen  records.WebSetupVersion
	since time.Time
}

// RunCountdown ends browser setup when its time is used up. It runs on every node until ctx ends.
func (s *Setup) RunCountdown(ctx context.Context) {
	var c Countdown
	for {
		if err := s.CountDown(ctx, &c, time.Now()); err != nil && ctx.Err() == nil {
			s.log.Debug("the remaining time of browser setup was not updated", "error", err)
		}
		if clock.Sleep(ctx, countdownInterval) != nil {
			return
		}
	}
}

// CountDown is one step of RunCountdown.
func (s *Setup) CountDown(ctx context.Context, c *Countdown, now time.Time) error {
	state, err := s.db.WebSetupStore().Get(ctx)
	switch {
	case err != nil:
		return err
	case state.Revoking:
		return s.finishRevocation(ctx)
	case !state.On || s.awaitsFirstUser(ctx):
		*c = Countdown{}
		return nil
	case c.seen != state.Version:
		*c = Countdown{state.Version, now}
		return nil
	}
	state.Left -= now.Sub(c.since)
	state.On = state.Left > 0
	state.Revoking = !state.On
	if stored, err := s.db.WebSetupStore().Replace(ctx, state); err != nil || !stored {
		return err
	}
	if !state.On {
		s.events.Record(ctx, records.Event{Kind: "web.setup", Text: "browser setup has expired, with its join codes"})
	}
	*c = Countdown{}
	return s.CountDown(ctx, c, now) // notes the new version, or revokes the tokens
}
