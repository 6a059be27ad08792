package export

import (
	"cmp"
	"context"
	"encoding/hex"
	"log/slog"
	"net/http"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/peers"
	"lunar/iscsi"
)

// SessionDeps holds the arguments of NewSessionList.
type SessionDeps struct {
	Node       string // this node's name
	Log        *slog.Logger
	Front      *iscsi.Server
	Membership *lease.Manager
	Peers      *peers.Client
}

// SessionList lists the iSCSI sessions of this node and of the others.
type SessionList struct {
	deps SessionDeps
}

// NewSessionList returns a SessionList. It starts no goroutine.
func NewSessionList(d SessionDeps) *SessionList {
	return &SessionList{deps: d}
}

// sessionsCall lists a node's iSCSI sessions.
var sessionsCall = peers.Route[peers.None, []api.Session]{
	Method: http.MethodGet, Path: "/node/v1/sessions", Timeout: peers.Timeout,
}

// Sessions serves GET /v1/sessions. It lists the sessions of all nodes.
func (sl *SessionList) Sessions(ctx context.Context) (api.Sessions, error) {
	return sl.collect(ctx, sl.deps.Peers.All()), nil
}

// OnPresentNodes is Sessions, but does not wait for nodes that are known to be absent.
func (sl *SessionList) OnPresentNodes(ctx context.Context) api.Sessions {
	return sl.collect(ctx, sl.deps.Peers.Present())
}

// Count sets the sessions of targets to those of all nodes. It does not wait for nodes that are known to be absent.
func (sl *SessionList) Count(ctx context.Context, targets []api.Target) {
	all, counts := sl.OnPresentNodes(ctx), map[string]int{}
	for i := range all.Sessions {
		counts[all.Sessions[i].Target]++
	}
	for i := range targets {
		targets[i].Sessions, targets[i].Silent = counts[targets[i].Name], all.Silent
	}
}

// collect lists the sessions of this node and of others.
func (sl *SessionList) collect(ctx context.Context, others []records.Member) api.Sessions {
	out := api.Sessions{Sessions: sl.Local()}
	view := sl.deps.Membership.LastView(ctx)
	for _, reply := range sessionsCall.OnEach(ctx, sl.deps.Peers, others, nil) {
		_, present := view.Nodes[reply.Peer.Name]
		switch {
		case reply.Err == nil:
			out.Sessions = append(out.Sessions, reply.Value...)
		case present: // an absent node serves no initiator
			sl.deps.Log.Debug("a node does not tell its sessions", "node", reply.Peer.Name, "error", reply.Err)
			out.Silent = append(out.Silent, reply.Peer.Name)
		}
	}
	slices.SortStableFunc(out.Sessions, func(a, b api.Session) int {
		return cmp.Or(cmp.Compare(a.Target, b.Target), cmp.Compare(a.Initiator, b.Initiator), cmp.Compare(a.Node, b.Node))
	})
	return out
}

// Local returns this node's sessions.
func (sl *SessionList) Local() []api.Session {
	all := sl.deps.Front.Sessions()
	out := make([]api.Session, len(all))
	for i := range all {
		s := &all[i]
		out[i] = api.Session{
			Node: sl.deps.Node, Initiator: s.Initiator, Alias: s.Alias, Target: s.Target, Remote: s.Remote,
			Local: s.Local, ISID: hex.EncodeToString(s.ISID[:]), TSIH: s.TSIH, Lane: s.Lane, InFlight: s.InFlight,
			Commands: s.Commands, Read: s.BytesOut, Written: s.BytesIn, Since: s.Since,
		}
	}
	return out
}

// RegisterPeerRoutes adds the route by which other nodes list this node's sessions.
func (sl *SessionList) RegisterPeerRoutes(mux *http.ServeMux) {
	sessionsCall.Serve(sl.deps.Peers, mux, func(context.Context, peers.None) ([]api.Session, error) {
		return sl.Local(), nil
	})
}

// checkNoneElsewhere refuses a target to which initiators are logged in on other nodes.
func (sl *SessionList) checkNoneElsewhere(ctx context.Context, target string) error {
	all, err := sl.Sessions(ctx)
	if err != nil {
		return err
	}
	for i := range all.Sessions {
		if s := &all.Sessions[i]; s.Target == target && s.Node != sl.deps.Node {
			return api.Errorf(api.Refused, "%s is logged in to target %s from %s, on node %s", s.Initiator, target, s.Remote, s.Node).
				WithForceHint("log it out, or use --force: its I/O will fail")
		}
	}
	if len(all.Silent) > 0 {
		return api.Errorf(api.Refused, "node %s did not report whether initiators are logged in to target %s there",
			all.Silent[0], target).
			WithForceHint("see `lunarctl cluster status`, or use --force: their I/O will fail")
	}
	return nil
}

// CheckNone refuses the operation named what while an initiator is logged in to a target here,
// since its I/O would fail. The caller holds the change lock. An initiator that logs in after the
// check briefly finds no LUN.
func (sl *SessionList) CheckNone(what string) error {
	for _, s := range sl.deps.Front.Sessions() {
		if s.Target != "" {
			return api.Errorf(api.Busy,
				"%s briefly takes this node's LUNs offline, and %s is logged in to target %s from %s",
				what, s.Initiator, s.Target, s.Remote).
				WithHint("log the initiators of this node out first; `lunarctl session list` shows them")
		}
	}
	return nil
}
