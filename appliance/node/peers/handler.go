package peers

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
)

// Handler answers the other nodes. The database needs it before the rest of the daemon is built, so
// it refuses all calls until it has routes and this node has a membership.
type Handler struct {
	starting *Client // only writes the refusal
	routes   atomic.Pointer[boundRoutes]
}

type boundRoutes struct {
	mux        http.Handler
	membership *lease.Manager
}

// NewHandler returns a Handler without routes.
func NewHandler(node string, log *slog.Logger) *Handler {
	return &Handler{starting: &Client{name: node, log: log}}
}

// Serve sets the routes, which are served as soon as m has a membership.
func (h *Handler) Serve(mux http.Handler, m *lease.Manager) {
	h.routes.Store(&boundRoutes{mux, m})
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	routes := h.routes.Load()
	if routes == nil || routes.membership.Current() == nil {
		h.starting.Reply(w, nil, api.Errorf(api.Unavailable, "node %s is still starting", h.starting.name))
		return
	}
	if err := routes.membership.RefuseOldNode(members.Caller(r)); err != nil {
		h.starting.Reply(w, nil, api.Errorf(api.Refused, "%v", err))
		return
	}
	routes.mux.ServeHTTP(w, r)
}

// Reply answers another node with value, or with refused if that is not nil.
func (c *Client) Reply(w http.ResponseWriter, value any, refused *api.Error) {
	w.Header().Set("Content-Type", "application/json")
	if refused != nil {
		w.WriteHeader(refused.Code.Status())
		value = refused
	}
	if err := json.NewEncoder(w).Encode(value); err != nil {
		c.log.Debug("answer to another node", "error", err)
	}
}

// Handle decodes another node's request, passes it to call, and replies with the result or error.
func Handle[In, Out any](c *Client, w http.ResponseWriter, r *http.Request, call func(context.Context, In) (Out, error)) {
	var in In
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, api.MaxBody)).Decode(&in)
	if err != nil {
		err = api.Errorf(api.Invalid, "node %s cannot read the request: %v", c.name, err)
	}
	var out Out
	if err == nil {
		out, err = call(r.Context(), in)
	}
	var refused *api.Error
	if err = operation.APIError(err); errors.As(err, &refused) {
		c.Reply(w, nil, refused)
		return
	}
	c.Reply(w, out, nil)
}
