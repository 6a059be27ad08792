package peers

import (
	"context"
	"net/http"
	"time"
)

// Serve registers a call that has a JSON request.
func Serve[In, Out any](c *Client, mux *http.ServeMux, pattern string, call func(context.Context, In) (Out, error)) {
	mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) { Handle(c, w, r, call) })
}

// Route is the path of a POST between nodes. It ties the callers' types to the handler's types.
type Route[In, Out any] string

// Serve registers the handler.
func (r Route[In, Out]) Serve(c *Client, mux *http.ServeMux, call func(context.Context, In) (Out, error)) {
	Serve(c, mux, "POST "+string(r), call)
}

// CallPresent calls all other present nodes at once.
func (r Route[In, Out]) CallPresent(ctx context.Context, c *Client, limit time.Duration, in In) []Result[Out] {
	return CallAll[Out](ctx, c, c.Present(), limit, http.MethodPost, string(r), in)
}
