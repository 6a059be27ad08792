package export

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/peers"
	"lunar/iscsi"
)

// syncTargetCall makes a node apply a target's record now. Its watch would
// do that too, but the caller of an attach or a detach must know when it has happened.
var syncTargetCall = peers.Route[string, struct{}]{Path: "/node/v1/targets/sync", Timeout: syncLimit}

// syncLimit bounds the wait for another node in an attach or a detach.
const syncLimit = 20 * time.Second

// RegisterPeerRoutes serves the calls about targets.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	withholdCall.Serve(svc.deps.Peers, mux, svc.withholdHere)
	endSessionsCall.Serve(svc.deps.Peers, mux, svc.endSessionsHere)
	syncTargetCall.Serve(svc.deps.Peers, mux, func(ctx context.Context, name string) (struct{}, error) {
		return struct{}{}, svc.syncTarget(ctx, name)
	})
}

// syncTarget makes one target on this node match the database.
func (svc *Service) syncTarget(ctx context.Context, name string) error {
	end, err := svc.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	// A starting node that has restored the target is about to admit the hosts that it had then.
	t, missing := svc.deps.Exports.target(name)
	if missing != nil && len(svc.deps.Front.Portals()) == 0 || svc.deps.Exports.deps.Shutdown.Draining() {
		return nil // the node is starting or stopping, and has no sessions
	}
	var stored []*records.Target
	switch r, err := svc.deps.DB.Target(ctx, name); {
	case err == nil:
		stored = append(stored, &r)
	case !errors.Is(err, store.ErrNotFound):
		return err
	}
	// A caller that goes away must not leave the LUN unavailable.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), syncLimit)
	defer cancel()
	if missing == nil {
		err = svc.deps.Exports.removeStale(ctx, t, stored)
	}
	return errors.Join(err, svc.deps.Exports.Apply(ctx, stored), svc.deps.Exports.dropForbidden(ctx, name))
}

// confirmDetach fails unless the other nodes have ended the sessions that the target no longer admits.
func (svc *Service) confirmDetach(ctx context.Context, name string) error {
	for _, reply := range syncTargetCall.OnOthers(ctx, svc.deps.Peers, name) {
		if reply.Err != nil {
			return reply.Err
		}
	}
	return nil
}

// checkIdle refuses a detach that would end a session on any node.
func (svc *Service) checkIdle(ctx context.Context, name, image string, remaining *iscsi.Policy) error {
	sessions, err := svc.peerSessions(ctx)
	if s := firstForbidden(append(sessions, svc.deps.Sessions.Local()...), name, remaining); s != nil {
		return api.Errorf(api.Busy, "image %s is in use by %s at %s", image, s.Initiator, host(s.Remote))
	}
	return err
}

func (svc *Service) peerSessions(ctx context.Context) (all []api.Session, err error) {
	for _, reply := range sessionsCall.Within(syncLimit).OnOthers(ctx, svc.deps.Peers, nil) {
		if all = append(all, reply.Value...); reply.Err != nil {
			err = api.Errorf(api.Unavailable, "the sessions of a node cannot be listed: %v", reply.Err).
				WithHint("try again")
		}
	}
	return all, err
}

func firstForbidden(sessions []api.Session, target string, p *iscsi.Policy) *api.Session {
	i := slices.IndexFunc(sessions, func(s api.Session) bool { return s.Target == target && !p.AllowsFrom(s.Initiator, s.Remote) })
	if i < 0 {
		return nil
	}
	return &sessions[i]
}

// dropForbidden ends the sessions that a target no longer admits.
func (tbl *Table) dropForbidden(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, logoutLimit)
	defer cancel()
	return tbl.deps.Front.DropForbidden(ctx, name)
}

// attachedCount returns the number of targets that AttachImage has made.
func (svc *Service) attachedCount() (n int) {
	svc.deps.Exports.mu.RLock()
	defer svc.deps.Exports.mu.RUnlock()
	for name := range svc.deps.Exports.targets {
		if isAttached(name) {
			n++
		}
	}
	return n
}

// unavailableReason returns why LUN 0 of a target is not served here, or "" if it is.
func (svc *Service) unavailableReason(name string) string {
	svc.deps.Exports.mu.RLock()
	defer svc.deps.Exports.mu.RUnlock()
	t := svc.deps.Exports.targets[name]
	if t == nil || t.luns[0] == nil {
		return "another call has detached it"
	}
	return t.luns[0].reason
}
