package server

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strconv"

	"lunar/appliance/api"
)

var afterArg = newArgument(func(x *routeCall) (int64, error) {
	text := x.r.FormValue("after")
	seq, err := strconv.ParseInt(cmp.Or(text, "0"), 10, 64)
	if err != nil {
		return 0, api.Errorf(api.Invalid, "after=%.40q is not the seq of an event", text)
	}
	return seq, nil
}, input[int64](InQuery, "after"))

// eventRoute streams the cluster's log, or the part of it that the request selects.
func eventRoute(pattern string, read func(ctx context.Context, follow bool, fn func(api.Event) error) error) Route {
	follow, volume := queryBool("follow"), queryValue("volume")
	inputs := slices.Concat(follow.inputs, volume.inputs, afterArg.inputs)
	return newRoute(pattern, jsonLines[api.Event](), inputs, func(x *routeCall) error {
		follow, volume, after := follow.read(x), volume.read(x), afterArg.read(x)
		return serveStream(x, func(send func(api.Event) error) error {
			begun := false
			return read(x.r.Context(), follow, func(e api.Event) error {
				if !begun { // a client that has seen all events gets its header at once too
					begun = true
					x.w.WriteHeader(http.StatusOK)
					_ = http.NewResponseController(x.w).Flush()
				}
				if volume != "" && e.Volume != volume || after > 0 && e.Seq <= after {
					return nil
				}
				return send(e)
			})
		})
	})
}
