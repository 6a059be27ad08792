package clusterops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/peers"
)

// stopCall stops the callee.
var stopCall = peers.Route[api.ShutDown, struct{}]{Path: "/node/v1/stop", Timeout: stopCallLimit}

// Time limits of a shutdown of the cluster.
const (
	stopCallLimit = 5 * time.Second  // for a node to accept the order
	nodeStopLimit = 70 * time.Second // for the other nodes to log their hosts out and unmount
)

// Stopper stops this node.
type Stopper interface {
	// CheckStop returns an error if Stop would refuse.
	CheckStop(powerOff bool) error
	// Stop begins an orderly stop of lunard, or of the machine, and does not wait for it.
	Stop(ctx context.Context, powerOff bool) error
}

// ShutDownCluster serves POST /v1/cluster/shutdown. The other nodes stop first, so that this node can report how they
// ended. They keep their votes until this node has left too: see members.Engine.AwaitOthers.
//
// A node that does not answer, or a lost quorum, does not prevent the shutdown, since the power may be about to fail.
func (svc *Service) ShutDownCluster(ctx context.Context, r api.ShutDown) (api.Stopped, error) {
	out, m := api.Stopped{Node: svc.deps.Node, Others: []string{}}, svc.deps.Membership.Current()
	if err := svc.checkCanShutDown(ctx, r); err != nil {
		return out, err
	}
	ctx = context.WithoutCancel(ctx) // half a shutdown would leave the remaining nodes without quorum
	svc.deps.Events.RecordAsync(ctx, records.Event{Kind: "cluster.shutdown",
		Text: "an administrator is shutting down all nodes"})
	svc.deps.Membership.AnnounceStop()
	before := m.View().Nodes
	others := slices.DeleteFunc(slices.Clone(m.Members()),
		func(o records.Member) bool { return o.Name == svc.deps.Node })
	var stopping []string
	for _, answer := range stopCall.OnEach(ctx, svc.deps.Peers, others, r) {
		if _, present := before[answer.Peer.Name]; answer.Err == nil {
			stopping = append(stopping, answer.Peer.Name)
		} else if present || errors.As(answer.Err, new(*api.Error)) { // the latter has answered, and is starting
			out.Notes = append(out.Notes, fmt.Sprintf("node %s may still be running: %v", answer.Peer.Name, answer.Err))
		}
	}
	svc.awaitStopped(ctx, m, stopping, &out)
	return out, svc.deps.Stopper.Stop(ctx, r.PowerOff)
}

func (svc *Service) checkCanShutDown(ctx context.Context, r api.ShutDown) error {
	if err := svc.deps.Membership.CheckReady(); err != nil {
		return err
	}
	if err := svc.deps.Stopper.CheckStop(r.PowerOff); err != nil {
		return err
	}
	if r.Force {
		return nil
	}
	all, err := svc.deps.Sessions.Sessions(ctx)
	if err == nil && len(all.Sessions) > 0 {
		return api.Errorf(api.Busy, "hosts are logged in with %s", words.Count(len(all.Sessions), "session")).
			WithForceHint("stop the guests first; --force disconnects the hosts")
	}
	return err
}

// awaitStopped waits until the named nodes have ended their sessions or the quorum is lost, and adds the outcome to out.
func (svc *Service) awaitStopped(ctx context.Context, m *lease.Membership, names []string, out *api.Stopped) {
	end := time.Now().Add(nodeStopLimit)
	for slices.ContainsFunc(names, svc.deps.Membership.HasSession) && m.Session.Incarnation() != 0 && time.Now().Before(end) {
		time.Sleep(lease.NodePoll)
	}
	ctx, cancel := context.WithTimeout(ctx, stopCallLimit)
	defer cancel()
	for _, name := range names {
		if last, err := svc.deps.DB.LastIncarnation(ctx, name); err == nil && m.Elections.LeftInOrder(ctx, name, last) {
			out.Others = append(out.Others, name)
		} else {
			out.Notes = append(out.Notes, fmt.Sprintf("node %s is stopping, but has not confirmed a clean unmount", name))
		}
	}
}

func (svc *Service) serveStop(ctx context.Context, order api.ShutDown) (struct{}, error) {
	svc.deps.Log.Warn("shutting down the whole cluster", "power_off", order.PowerOff)
	err := svc.deps.Stopper.Stop(ctx, order.PowerOff)
	if err == nil {
		svc.deps.Membership.AnnounceStop()
	}
	return struct{}{}, err
}
