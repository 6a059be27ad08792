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

// On makes the call on a node. local is the route's handler, which runs directly if that node is this node.
func (r Route[In, Out]) On(
	ctx context.Context, c *Client, node string, local func(context.Context, In) (Out, error), in In,
) (out Out, err error) {
	if node == c.name {
		return local(ctx, in)
	}
	peer, err := c.Find(node)
	if err != nil {
		return out, err
	}
	return Call[Out](ctx, c, peer, http.MethodPost, string(r), in)
}

// CallPresent calls all other present nodes at once.
func (r Route[In, Out]) CallPresent(ctx context.Context, c *Client, limit time.Duration, in In) []Result[Out] {
	return CallAll[Out](ctx, c, c.Present(), limit, http.MethodPost, string(r), in)
}
