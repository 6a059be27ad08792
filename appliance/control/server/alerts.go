package server

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/service/alerts"
)

func (s *Server) alertRoutes(b *alerts.Service) []Route {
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
