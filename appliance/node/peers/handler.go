package peers

import (
	"log/slog"
	"net/http"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/node/lease"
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
	return &Handler{starting: &Client{deps: Deps{Node: node, Log: log}}}
}

// Serve sets the routes, which are served as soon as m has a membership.
func (h *Handler) Serve(mux http.Handler, m *lease.Manager) {
	h.routes.Store(&boundRoutes{mux, m})
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	routes := h.routes.Load()
	if routes == nil || routes.membership.Current() == nil {
		h.starting.refuse(w, Decline(api.Errorf(api.Unavailable, "node %s is still starting", h.starting.deps.Node)))
		return
	}
	if err := routes.membership.RefuseOldNode(members.Caller(r)); err != nil {
		h.starting.refuse(w, api.Errorf(api.Refused, "%v", err))
		return
	}
	routes.mux.ServeHTTP(w, r)
}
