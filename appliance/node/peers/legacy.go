package peers

import (
	"context"
	"net/http"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// Call is Route.OnMember for an undeclared call.
func Call[Out any](ctx context.Context, c *Client, peer records.Member, method, path string, in any) (Out, error) {
	return Route[any, Out]{Method: method, Path: path}.remote(ctx, c, c.transport, peer, in)
}

// CallAll is Route.OnEach for an undeclared call.
func CallAll[Out any](
	ctx context.Context, c *Client, peers []records.Member, limit time.Duration, method, path string, in any,
) []Result[Out] {
	return Route[any, Out]{Method: method, Path: path, Timeout: limit}.OnEach(ctx, c, peers, in)
}

// Serve is Route.Serve for an undeclared POST.
func Serve[In, Out any](c *Client, mux *http.ServeMux, pattern string, call func(context.Context, In) (Out, error)) {
	Route[In, Out]{Path: pattern[len("POST "):]}.Serve(c, mux, call)
}

// Reply answers an undeclared call.
func (c *Client) Reply(w http.ResponseWriter, value any, _ *api.Error) {
	c.reply(w, http.StatusOK, value)
}
