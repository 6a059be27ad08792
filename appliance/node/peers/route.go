package peers

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/internal/querytimeout"
)

// Route declares a call between nodes. It ties the callers' types to the handler's types.
//
// A call to this node runs the handler directly, and needs neither a network nor a cluster. The handler then has the
// caller's context and runs under the caller's locks. Values are not copied, so the handler must not modify its
// request. Its error keeps its type, whereas another node's error arrives as an *api.Error.
type Route[In, Out any] struct {
	// Method is POST if empty. Only a GET reuses connections, and the transport may repeat it.
	Method string
	Path   string
	// Timeout bounds the wait for another node. It does not apply to this node. Zero means no limit.
	Timeout time.Duration
	// MaxResponse replaces the default limit of a response's size, in bytes.
	MaxResponse int64

	// Takeover is how long OnCoordinator keeps trying after the first failure.
	Takeover time.Duration
	// Repeatable lets OnCoordinator repeat a call that may have run, or may still be running.
	Repeatable bool
	// RepeatIf replaces OnCoordinator's choice of the failures after which it repeats a Repeatable call.
	RepeatIf func(In, error) bool
}

// Result is one node's response to a call of several nodes.
type Result[Out any] struct {
	Peer  records.Member
	Value Out
	Err   error
}

func (r Route[In, Out]) pattern() routePattern {
	return routePattern{cmp.Or(r.Method, http.MethodPost), r.Path}
}

// Within returns the route with another Timeout.
func (r Route[In, Out]) Within(timeout time.Duration) Route[In, Out] {
	r.Timeout = timeout
	return r
}

// Serve registers the handler, for the calls of the other nodes and of this node.
func (r Route[In, Out]) Serve(c *Client, mux *http.ServeMux, handler func(context.Context, In) (Out, error)) {
	c.handlers.Store(r.pattern(), handler)
	serve(c, mux, r.pattern(), func(ctx context.Context, w http.ResponseWriter, in In) error {
		out, err := handler(ctx, in)
		if err == nil {
			c.reply(w, http.StatusOK, out)
		}
		return err
	})
}

// On makes the call on this node, or on another node that Client.Find knows.
func (r Route[In, Out]) On(ctx context.Context, c *Client, node string, in In) (out Out, err error) {
	member := c.Self()
	if node != c.deps.Node {
		if member, err = c.Find(node); err != nil {
			return out, err
		}
	}
	return r.OnMember(ctx, c, member, in)
}

// OnMember is On for any member, including a witness and a node without a session.
func (r Route[In, Out]) OnMember(ctx context.Context, c *Client, member records.Member, in In) (out Out, err error) {
	if member.Name == c.deps.Node {
		out, err = r.local(ctx, c, in)
	} else {
		out, err = r.remote(ctx, c, c.transport, member, in)
	}
	return out, withoutDecline(err)
}

// OnEach calls the members concurrently, and returns the results in their order. Package querytimeout can extend the
// route's Timeout.
func (r Route[In, Out]) OnEach(ctx context.Context, c *Client, members []records.Member, in In) []Result[Out] {
	if r.Timeout > 0 {
		r.Timeout = querytimeout.Of(ctx, r.Timeout)
	}
	out := make([]Result[Out], len(members))
	var all sync.WaitGroup
	for i, member := range members {
		out[i].Peer = member
		all.Go(func() { out[i].Value, out[i].Err = r.OnMember(ctx, c, member, in) })
	}
	all.Wait()
	return out
}

// OnOthers is OnEach for the other present nodes.
func (r Route[In, Out]) OnOthers(ctx context.Context, c *Client, in In) []Result[Out] {
	return r.OnEach(ctx, c, c.Present(), in)
}

// OnAll is OnEach for this node, whose result comes first, and the other present nodes.
func (r Route[In, Out]) OnAll(ctx context.Context, c *Client, in In) []Result[Out] {
	return r.OnEach(ctx, c, slices.Insert(c.Present(), 0, c.Self()), in)
}

func (r Route[In, Out]) local(ctx context.Context, c *Client, in In) (out Out, err error) {
	handler, err := handlerOf[func(context.Context, In) (Out, error)](c, r.pattern())
	if err != nil {
		return out, err
	}
	return handler(withCaller(ctx, c.deps.Node), in)
}

func (r Route[In, Out]) remote(
	ctx context.Context, c *Client, via transportFunc, peer records.Member, in In,
) (out Out, err error) {
	if r.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.Timeout)
		defer cancel()
	}
	body, err := c.send(ctx, via, peer, r.pattern(), in)
	if err != nil {
		return out, err
	}
	defer func() { _ = body.Close() }()
	err = readJSON(peer.Name, body, cmp.Or(r.MaxResponse, maxResponse), &out)
	return out, err
}

// handlerOf returns the handler that this node has registered.
func handlerOf[Func any](c *Client, e routePattern) (Func, error) {
	stored, _ := c.handlers.Load(e)
	handler, ok := stored.(Func)
	if !ok {
		return handler, api.Errorf(api.Failed, "node %s has no handler for %s", c.deps.Node, e)
	}
	return handler, nil
}
