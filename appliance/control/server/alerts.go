package server

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/service/health"
)

// Alerts manages the receivers of alerts, and knows the problems that no other backend shows.
type Alerts interface {
	health.Alerts

	AlertChannels(ctx context.Context) ([]api.AlertChannel, error)
	SetAlertChannel(ctx context.Context, name string, r api.SetAlertChannel) (api.AlertChannel, error)
	RemoveAlertChannel(ctx context.Context, name string) error
	TestAlertChannel(ctx context.Context, name string) error
	// SilenceAlert needs the current problems, the worst first.
	SilenceAlert(ctx context.Context, r api.SilenceAlert, current []api.Problem) (api.Silence, error)
	RemoveSilence(ctx context.Context, problem string) error
}

func (s *Server) alertRoutes(b Alerts) []Route {
	if b == nil {
		return nil
	}
	silence := func(ctx context.Context, r api.SilenceAlert) (api.Silence, error) {
		current, _ := s.health.ProblemSource().Problems(ctx)
		return b.SilenceAlert(ctx, r, current)
	}
	return []Route{
		value0("GET /v1/alerts/silences", b.Silences).token(viewer).console(api.WebReadOnly),
		value1("PUT /v1/alerts/silences", silence, body[api.SilenceAlert]()).token(admin).console(api.WebAdmin),
		action1("DELETE /v1/alerts/silences", b.RemoveSilence, queryValue("problem")).
			token(admin).console(api.WebAdmin),
		value0("GET /v1/alerts/channels", b.AlertChannels).token(admin).console(api.WebAdmin),
		value2("PUT /v1/alerts/channels/{name}", b.SetAlertChannel, nameArg, body[api.SetAlertChannel]()).
			socketOnly().console(api.WebAdmin),
		action1("DELETE /v1/alerts/channels/{name}", b.RemoveAlertChannel, nameArg).token(admin).console(api.WebAdmin),
		action1("POST /v1/alerts/channels/{name}/test", b.TestAlertChannel, nameArg).token(admin).console(api.WebAdmin),
	}
}
