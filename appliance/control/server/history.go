package server

import (
	"context"
	"time"

	"lunar/appliance/api"
)

// History returns what the nodes have recorded during the last 30 days.
type History interface {
	IOHistory(ctx context.Context, q api.IOHistoryQuery) (api.IOHistory, error)
	CapacityHistory(ctx context.Context, volume string) ([]api.CapacityHistory, error)
}

func historyRoutes(b History) []Route {
	if b == nil {
		return nil
	}
	query := newArgument(
		func(x *routeCall) (api.IOHistoryQuery, error) { return api.ParseIOHistoryQuery(x.r.URL.Query()) },
		input[api.HistoryKind](InQuery, "kind"), input[string](InQuery, "name"), input[time.Duration](InQuery, "span"),
		input[string](InQuery, "until"), input[api.TopOrder](InQuery, "order"), input[int](InQuery, "limit"))
	return []Route{
		value1("GET /v1/history/io", b.IOHistory, query).token(viewer).console(api.WebReadOnly),
		value1("GET /v1/history/capacity", b.CapacityHistory, queryValue("volume")).
			token(viewer).console(api.WebReadOnly),
	}
}
