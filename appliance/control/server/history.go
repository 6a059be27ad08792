package server

import (
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/stats"
)

func historyRoutes(b *stats.History) []Route {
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
