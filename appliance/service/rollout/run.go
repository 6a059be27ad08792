package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/maintenance"
	"lunar/appliance/service/rollout/steps"
	"lunar/internal/clock"
	"lunar/internal/querytimeout"
)

const (
	pollInterval   = 2 * time.Second // during an update
	observeTimeout = time.Minute
	answerTimeout  = 5 * time.Second // for a status query: a node that copies or verifies a bundle is slow
)

// Changed makes Run read the record again.
func (s *Service) Changed() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Run does this node's part in rolling updates until ctx ends. Its actions never overlap.
func (s *Service) Run(ctx context.Context) {
	ctx = querytimeout.AtLeast(ctx, answerTimeout)
	var stopwatch steps.Stopwatch
	var poll <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-poll:
		}
		active, err := s.step(ctx, &stopwatch)
		if err != nil {
			stopwatch.RestartSettling()
		}
		if err = errors.Join(err, s.sweep(ctx)); err != nil {
			s.d.Log.Debug("rolling update", "error", err)
		}
		poll = nil
		if active || err != nil {
			poll = time.After(pollInterval)
		}
	}
}

func (s *Service) step(ctx context.Context, stopwatch *steps.Stopwatch) (active bool, _ error) {
	read, err := s.d.Store.Get(ctx)
	r, proxy := steps.Split(read.Value)
	if err != nil || steps.Turn(&r) == "" {
		return false, err
	}
	facts, err := s.observe(ctx, &r, steps.Subject(&r, proxy, s.d.Node))
	if err != nil {
		return true, err
	}
	stopwatch.Measure(&r, &facts, time.Now())
	decision := steps.Decide(r, facts)
	if err := s.perform(ctx, decision.Action, &r, &facts); err != nil {
		decision.Next = steps.Failed(r, facts, decision.Action, refusalOf(err))
	}
	if decision.Next.State == steps.Finished {
		decision.Next = steps.Recheck(decision.Next, r.State, s.runningVersions(ctx, facts.Up))
	}
	if ctx.Err() != nil { // the next lunard repeats an interrupted action
		return true, ctx.Err()
	}
	_, err = s.swap(ctx, read, steps.Join(decision.Next, proxy, s.d.Node, facts))
	return true, err
}

// runningVersions returns the version of each member, or "" for a member that does not report it.
func (s *Service) runningVersions(ctx context.Context, members map[string]bool) map[string]string {
	versions := map[string]string{}
	for name := range members {
		version, err := readVersion(ctx, s.d.Machines.To(name))
		if err != nil {
			s.d.Log.Warn("rolling update: a node does not report its version", "member", name, "error", err)
		}
		versions[name] = version
	}
	return versions
}

// readVersion asks a machine for its version until the machine answers, for at most steps.HealthLimit.
func readVersion(ctx context.Context, machine agent.Transport) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, steps.HealthLimit)
	defer cancel()
	for {
		boot, err := maintenance.ReadBoot.Call(ctx, machine, struct{}{})
		if err == nil || clock.Sleep(ctx, pollInterval) != nil {
			return boot.Version, err
		}
	}
}

// machineOf returns the agent of a node for which this node decides.
func (s *Service) machineOf(node string) agent.Transport {
	if node == s.d.Node {
		return s.agent
	}
	return s.d.Machines.To(node)
}

func (s *Service) perform(ctx context.Context, action steps.Action, r *records.Rollout, f *steps.Facts) (err error) {
	ctx, cancel := context.WithTimeout(ctx, steps.StepLimit)
	defer cancel()
	machine := s.machineOf(f.Self)
	switch action {
	case steps.None:
	case steps.Verify:
		if err = s.fetchBundle(ctx, r); err == nil {
			_, err = maintenance.Verify.Call(ctx, machine, bundleOf(r))
		}
	case steps.RememberHosts:
		err = s.saveLogins(ctx, r.ID, f.Self)
	case steps.Install:
		began := time.Now()
		_, err = maintenance.Install.Call(ctx, machine, bundleOf(r))
		if err != nil && f.Self != s.d.Node && time.Since(began) >= agent.Timeout { // Until 0.10: the limit of a relay
			err = api.Errorf(api.Failed, "its slot was not written within %v; run `lunarctl system update FILE "+
				"--force-reboot` on that node, and then resume the update", agent.Timeout)
		}
	case steps.Reboot:
		force := r.Force || slices.Contains(f.Stall.Holders, f.Self)
		_, err = maintenance.Reboot.Call(ctx, machine, maintenance.RebootOptions{Force: force})
	case steps.Withdraw:
		_, err = maintenance.Withdraw.Call(ctx, machine, bundleOf(r))
	}
	return err
}

func bundleOf(r *records.Rollout) maintenance.Bundle {
	return maintenance.Bundle{ID: r.ID, Version: r.Version, AllowUnsigned: r.AllowUnsigned}
}

func (s *Service) observe(ctx context.Context, r *records.Rollout, subject string) (steps.Facts, error) {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	facts := steps.Facts{Self: subject, Up: map[string]bool{}}
	nodes, err := s.members(ctx)
	if err != nil {
		return facts, err
	}
	for i := range nodes {
		facts.Up[nodes[i].Name] = nodes[i].State == api.NodeUp
	}
	facts.Stall = s.findStall(ctx)
	if steps.Turn(r) == subject {
		if err := s.observeTurn(ctx, r, nodes, &facts); err != nil {
			facts.Unknown = fmt.Sprintf("node %s: %s", subject, refusalOf(err).Message)
		}
	}
	return facts, nil
}

// findStall returns the mirrors that wait for the update of the nodes of release 0.8.
func (s *Service) findStall(ctx context.Context) steps.Stall {
	var old []string
	for _, member := range s.d.Peers.All() {
		if s.d.Peers.RequireOf(ctx, member, api.FeatureMDMirrors) != nil {
			old = append(old, member.Name)
		}
	}
	if len(old) == 0 {
		return steps.Stall{}
	}
	return steps.FindStall(s.d.Volumes(ctx), old)
}

func (s *Service) observeTurn(ctx context.Context, r *records.Rollout, nodes []api.Node, f *steps.Facts) (err error) {
	if f.Boot, err = maintenance.ReadBoot.Call(ctx, s.machineOf(f.Self), struct{}{}); err != nil {
		return err
	}
	online := f.Stall.Others(s.onlineVolumes(ctx))
	f.Unhealthy = steps.Unhealthy(nodes, online, f.Self)
	f.Resyncing = steps.Resyncing(online)
	if err := s.checkSpare(ctx, f.Self, len(nodes), f.Stall); err != nil {
		f.Outage = refusalOf(err).Message
	}
	before, err := s.loadLogins(r.ID, f.Self)
	if err != nil {
		return err
	}
	now, err := s.logins(ctx, f.Self)
	f.HasHosts = len(now) > 0
	f.LostPaths = steps.LostPaths(before, now, f.Self)
	if err != nil {
		f.LostPaths = err.Error()
	}
	return nil
}

// onlineVolumes returns the volumes without the nodes on which an administrator has taken them offline.
func (s *Service) onlineVolumes(ctx context.Context) []api.VolumeDetail {
	all := s.d.Volumes(ctx)
	for i := range all {
		all[i].Nodes = slices.DeleteFunc(all[i].Nodes, func(n api.VolumeNode) bool { return n.TakenOffline })
	}
	return all
}

// members returns all members, or an error if the list may be incomplete.
func (s *Service) members(ctx context.Context) ([]api.Node, error) {
	c, err := s.d.Cluster.Cluster(ctx)
	if err == nil && (c.Reason != "" || len(c.Nodes) == 0) {
		err = api.Errorf(api.Unavailable, "the state of the cluster is unknown: %s", c.Reason)
	}
	return c.Nodes, err
}

func (s *Service) logins(ctx context.Context, node string) (steps.Logins, error) {
	all := s.d.Sessions(ctx)
	if len(all.Silent) > 0 {
		return nil, fmt.Errorf("node %s did not report its sessions", all.Silent[0])
	}
	return steps.CountLogins(all.Sessions, node), nil
}

// checkSpare is the check of a drain. It also refuses the only node while hosts use it. It accepts the outage of
// stalled mirrors, which nothing can avoid.
func (s *Service) checkSpare(ctx context.Context, node string, members int, stall steps.Stall) error {
	detail, err := s.d.Cluster.Node(ctx, node)
	if err == nil && slices.Contains(stall.Holders, node) {
		detail.Outages, err = s.d.Cluster.OutagesBesidesMirrors(ctx, node)
	}
	switch {
	case err != nil:
		return err
	case len(detail.Outages) > 0:
		return api.NotSpare(node, detail.Outages)
	case members == 1 && len(steps.CountLogins(s.d.Sessions(ctx).Sessions, node)) > 0:
		return api.Errorf(api.Refused,
			"node %s is the only node, and its hosts would lose their disks during the reboot", node).
			WithForceHint("log the hosts out, or use --force to accept an outage")
	}
	return nil
}
