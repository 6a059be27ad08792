package alerts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/problemkind"
)

// maxSilenceText bounds the bytes of a silence's key, and of its comment.
const maxSilenceText = 1024

func silenceOf(r records.Silence) api.Silence {
	return api.Silence{
		Problem: r.Problem, Health: api.Health(r.Health), Until: r.Until,
		Comment: r.Comment, By: r.By, Created: r.Created,
	}
}

func expired(r records.Silence, now time.Time) bool { return !r.Until.IsZero() && !now.Before(r.Until) }

// Silences serves GET /v1/alerts/silences.
func (s *Service) Silences(ctx context.Context) ([]api.Silence, error) {
	stored, err := s.store.Silences(ctx)
	out := []api.Silence{}
	for _, r := range store.Values(stored) {
		if !expired(r, time.Now()) {
			out = append(out, silenceOf(r))
		}
	}
	return out, operation.APIError(err)
}

// newSilence checks a request against the current problems.
func newSilence(r api.SilenceAlert, current []api.Problem, now time.Time) (records.Silence, error) {
	const hint = "`lunarctl alert problems` lists the keys and kinds"
	out := records.Silence{Problem: r.Problem, Comment: r.Comment, Created: now}
	current = grouped(current)
	i := slices.IndexFunc(current, func(p api.Problem) bool { return p.Key == r.Problem })
	switch {
	case max(len(r.Problem), len(r.Comment)) > maxSilenceText:
		return out, api.Errorf(api.Invalid, "a key or a comment has at most %d bytes", maxSilenceText)
	case r.Duration < 0 || r.Duration > api.MaxMute:
		return out, api.Errorf(api.Invalid, "a mute needs a positive duration of at most 90 days")
	case r.Duration == 0 && i < 0:
		return out, api.Errorf(api.NotFound, "no warning or critical problem has the key %q", r.Problem).WithHint(hint)
	case r.Duration == 0:
		out.Health = string(current[i].Health)
	case i < 0 && !problemkind.Known(r.Problem):
		return out, api.Errorf(api.Invalid, "%q is neither the key nor the kind of a problem", r.Problem).WithHint(hint)
	default:
		out.Until = now.Add(r.Duration)
	}
	return out, nil
}

// SilenceAlert acknowledges or mutes a problem. It needs the current problems, the worst first.
func (s *Service) SilenceAlert(ctx context.Context, r api.SilenceAlert, current []api.Problem) (api.Silence, error) {
	record, err := newSilence(r, current, time.Now().UTC())
	if err != nil {
		return api.Silence{}, err
	}
	record.By = api.AuthorOf(ctx)
	if !s.deps.Witness { // a witness does not watch problems
		record.Node = s.deps.Node
	}
	if err := s.store.PutSilence(ctx, record); err != nil {
		return api.Silence{}, operation.APIError(err)
	}
	event := records.Event{Kind: "alert.acknowledge", Text: fmt.Sprintf("problem %s was acknowledged", r.Problem)}
	if r.Duration > 0 {
		event.Kind = "alert.mute"
		event.Text = fmt.Sprintf("alerts for %s are muted until %s", r.Problem, record.Until.Format(time.RFC3339))
	}
	s.deps.Events.Record(ctx, event)
	return silenceOf(record), nil
}

// RemoveSilence serves DELETE /v1/alerts/silences.
func (s *Service) RemoveSilence(ctx context.Context, problem string) error {
	err := s.store.RemoveSilence(ctx, problem)
	if errors.Is(err, store.ErrNotFound) {
		return api.Errorf(api.NotFound, "%q is neither acknowledged nor muted", problem).
			WithHint("see `lunarctl alert silences`")
	}
	if err == nil {
		s.deps.Events.Record(ctx,
			records.Event{Kind: "alert.unmute", Text: "alerts for " + problem + " are sent again"})
	}
	return operation.APIError(err)
}

// expireSilences deletes expired mutes, and acknowledgements whose problem has ended. It also runs without channels.
// Nodes can see different problems, so the node that took an acknowledgement decides while it is present.
func (s *clusterSender) expireSilences(ctx context.Context, assess func() problemReport) {
	stored, _ := s.store.Silences(ctx) // after a failure, the delays start again
	now := time.Now()
	gone := map[int64]time.Time{}
	for _, r := range stored {
		over := expired(r.Value, now)
		_, present := s.deps.Membership.LastView(ctx).Nodes[r.Value.Node]
		if r.Value.Until.IsZero() && (r.Value.Node == s.deps.Node || !present) && assess().lacks(silenceOf(r.Value)) {
			gone[r.Revision] = cmp.Or(s.gone[r.Revision], now)
			over = now.Sub(gone[r.Revision]) >= endDelays*s.deps.Delay
		}
		if over {
			_ = s.store.ExpireSilence(ctx, r) // the next step tries again
		}
	}
	s.gone = gone
}

// lacks reports whether it is certain that an acknowledged problem has ended or changed its severity.
func (r problemReport) lacks(s api.Silence) bool {
	same := func(p api.Problem) bool { return p.Key == s.Problem && p.Health == s.Health }
	return !slices.ContainsFunc(grouped(r.problems), same) &&
		!slices.ContainsFunc(r.unknown, func(prefix string) bool { return strings.HasPrefix(s.Problem, prefix) })
}

// withoutSilenced keeps silenced problems from beginning or escalating an alert. An alert that was already sent
// stays active, so that receivers learn of its end when the problem is really over.
func withoutSilenced(j *alertJournal, problems []api.Problem, silences []api.Silence) (out []api.Problem) {
	for _, p := range problems {
		if !slices.ContainsFunc(silences, func(s api.Silence) bool { return s.Covers(p) }) {
			out = append(out, p)
		} else if sent, active := j.active(p.Key); active {
			out = append(out, sent.Problem)
		}
	}
	return out
}
