package alerts

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/problemkind"
)

// maxTests bounds the test messages that a node sends at once.
const maxTests = records.MaxAlertChannels

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// sealUse binds a channel's sealed settings to its name.
func sealUse(name string) string { return "alert channel " + name }

func describe(c records.AlertChannel, j *alertJournal) api.AlertChannel {
	return api.AlertChannel{
		Name: c.Name, Type: c.Type, Level: api.Health(c.Level), Destination: c.Destination,
		Sent: j.Cursors[c.ID].Sent, Failure: j.failure(c),
	}
}

func errNoChannel(name string) error {
	return api.Errorf(api.NotFound, "there is no alert channel %.80q", name).WithHint("`lunarctl alert list` shows them")
}

func (s *Service) channel(ctx context.Context, name string) (records.AlertChannel, error) {
	channels, err := s.store.Channels(ctx)
	if err != nil {
		return records.AlertChannel{}, operation.APIError(err)
	}
	i := slices.IndexFunc(channels, func(c records.AlertChannel) bool { return c.Name == name })
	if i < 0 {
		return records.AlertChannel{}, errNoChannel(name)
	}
	return channels[i], nil
}

// AlertChannels serves GET /v1/alerts/channels.
func (s *Service) AlertChannels(ctx context.Context) ([]api.AlertChannel, error) {
	out := []api.AlertChannel{}
	channels, err := s.store.Channels(ctx)
	if err != nil || len(channels) == 0 {
		return out, operation.APIError(err)
	}
	j, _, err := s.readJournal(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	for _, c := range channels {
		channel := describe(c, j)
		if settings, err := openSettings(s.deps.DB.Keyring, c); err == nil {
			channel.Settings = withoutSecrets(&settings)
		}
		out = append(out, channel)
	}
	return out, nil
}

// SetAlertChannel serves PUT /v1/alerts/channels/{name}.
func (s *Service) SetAlertChannel(ctx context.Context, name string, r api.SetAlertChannel) (api.AlertChannel, error) {
	if !validName.MatchString(name) {
		return api.AlertChannel{}, api.Errorf(api.Invalid, "%.80q is not a valid name for an alert channel", name).
			WithHint("use 1 to 63 letters, digits, '.', '_' and '-', starting with a letter or digit")
	}
	if err := s.resolveOptions(ctx, name, &r); err != nil {
		return api.AlertChannel{}, err
	}
	destination, err := normalize(&r)
	if err != nil {
		return api.AlertChannel{}, api.Errorf(api.Invalid, "alert channel %s: %v", name, err)
	}
	c := records.AlertChannel{
		Name: name, Type: r.Type, Level: string(r.Level), Destination: oneLine(destination),
		Sealed: s.deps.DB.Seal(members.Secret(encode(r)), sealUse(name)),
	}
	if err := s.store.SetChannel(ctx, c); err != nil {
		return api.AlertChannel{}, operation.APIError(err)
	}
	s.deps.Events.Record(ctx, records.Event{Kind: "alert.add", Text: fmt.Sprintf("alert channel %s sends to %s", name, c.Destination)})
	return describe(c, &alertJournal{}), nil
}

// RemoveAlertChannel serves DELETE /v1/alerts/channels/{name}.
func (s *Service) RemoveAlertChannel(ctx context.Context, name string) error {
	err := s.store.RemoveChannel(ctx, name)
	if errors.Is(err, store.ErrNotFound) {
		return errNoChannel(name)
	}
	if err == nil {
		s.deps.Events.Record(ctx, records.Event{Kind: "alert.remove", Text: fmt.Sprintf("alert channel %s was removed", name)})
	}
	return operation.APIError(err)
}

// TestAlertChannel serves POST /v1/alerts/channels/{name}/test.
func (s *Service) TestAlertChannel(ctx context.Context, name string) error {
	select {
	case s.tests <- struct{}{}:
		defer func() { <-s.tests }()
	default:
		return api.Errorf(api.Busy, "%d test messages are being sent", maxTests).WithHint("try again in %v", sendLimit)
	}
	channel, err := s.channel(ctx, name)
	if err != nil {
		return err
	}
	test := problemkind.ChannelTest.Newf(problemkind.Subject{}, "this is a test of alert channel %s", name)
	message := api.AlertMessage{Test: true, Alerts: []api.Alert{{Since: time.Now().UTC(), Problem: test}}}
	message = addressed(message, s.deps.DB.InCluster(), s.deps.Node)
	if out := send(ctx, s.deps.DB.Keyring, channel, message); out.Failure != "" {
		return api.Errorf(api.Unavailable, "node %s cannot send to %s: %s", s.deps.Node, name, out.Failure)
	}
	return nil
}

// StoredProblems implements health.Alerts. It returns the raised problems and the failing channels.
func (s *Service) StoredProblems(ctx context.Context) (out []api.Problem, err error) {
	raised, err := s.store.Raised(ctx)
	if err != nil {
		return nil, err
	}
	for _, a := range raised {
		out = append(out, problemkind.Complete(api.Problem{
			Kind: a.Kind, Key: a.Key, Health: api.Health(a.Health), About: a.About, Text: a.Text, Advice: a.Advice,
		}))
	}
	channels, err := s.AlertChannels(ctx)
	for _, c := range channels {
		if c.Failure != "" {
			out = append(out, problemkind.ChannelFailing.Newf(problemkind.Subject{Name: c.Name},
				"alert channel %s cannot deliver alerts: %s", c.Name, c.Failure))
		}
	}
	return out, err
}
