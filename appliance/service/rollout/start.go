package rollout

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/machine/maintenance"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/rollout/steps"
	"lunar/internal/querytimeout"
)

// StartUpdate serves PUT /v1/cluster/update. Every node checks the signature before the rest of the bundle is read.
func (s *Service) StartUpdate(ctx context.Context, o api.UpdateOptions, body io.Reader) (api.ClusterUpdate, error) {
	var none api.ClusterUpdate
	if !s.uploading.CompareAndSwap(false, true) {
		return none, api.Errorf(api.Busy, "node %s is already receiving an update", s.d.Node)
	}
	defer s.uploading.Store(false)
	head, err := io.ReadAll(io.LimitReader(body, api.UpdateHeadSize))
	if err != nil {
		return none, api.Errorf(api.Invalid, "the bundle was not received: %v", err)
	}
	r, err := s.plan(querytimeout.AtLeast(ctx, answerTimeout), o, head)
	if err != nil || o.DryRun {
		return describe(&r), operation.APIError(err)
	}
	defer s.Changed() // the sweep deletes the bundle of a failed start
	s.files.Lock()
	defer s.files.Unlock()
	if err := s.storeBundle(r.ID, io.MultiReader(bytes.NewReader(head), body)); err != nil {
		return none, err
	}
	if _, err := maintenance.Verify.Call(ctx, s.agent, bundleOf(&r)); err != nil {
		return none, err
	}
	r.State = steps.Running
	return s.change(ctx, func(old records.Rollout) (records.Rollout, error) { return r, steps.CheckReplace(&old) })
}

// plan returns the record of a new update, or the reason why the update could not finish.
func (s *Service) plan(ctx context.Context, o api.UpdateOptions, head []byte) (records.Rollout, error) {
	r := records.Rollout{
		ID: store.NewID(), Source: s.d.Node, Started: time.Now().UTC(), Force: o.Force, AllowUnsigned: o.AllowUnsigned,
		State: string(api.UpdateNone),
	}
	stall := s.findStall(ctx)
	nodes, err := s.readyMembers(ctx, stall)
	if err != nil {
		return r, err
	}
	if slices.ContainsFunc(s.d.Volumes(ctx), isUnconverted) {
		r.Reason = steps.ConversionNotice
	}
	for _, name := range s.order(nodes) {
		request := maintenance.Head{Data: head, AllowUnsigned: o.AllowUnsigned}
		versions, err := maintenance.Inspect.Call(ctx, s.d.Machines.To(name), request)
		if err != nil {
			return r, onNode(name, err)
		}
		r.Version = versions.Bundle
		n := records.RolloutNode{Name: name, From: versions.Running, Step: steps.Pending}
		if n.From == r.Version {
			n.Step = steps.Done
		}
		r.Nodes = append(r.Nodes, n)
	}
	if !slices.ContainsFunc(r.Nodes, func(n records.RolloutNode) bool { return n.Step == steps.Pending }) {
		return r, api.Errorf(api.Exists, "all nodes already run version %s", r.Version)
	}
	for _, n := range r.Nodes {
		if n.Step == steps.Pending && !o.Force {
			if err := s.checkSpare(ctx, n.Name, len(nodes), stall); err != nil {
				return r, err
			}
		}
	}
	return r, nil
}

func isUnconverted(v api.VolumeDetail) bool { return v.Mirror != nil && v.Mirror.Unconverted }

// readyMembers returns the members if no update is in progress, and all are healthy.
func (s *Service) readyMembers(ctx context.Context, stall steps.Stall) ([]api.Node, error) {
	old, err := s.d.Store.Get(ctx)
	if err != nil {
		return nil, err
	}
	if err := steps.CheckReplace(&old.Value); err != nil {
		return nil, err
	}
	nodes, err := s.members(ctx)
	if err != nil {
		return nil, err
	}
	if fault := steps.Unhealthy(nodes, stall.Others(s.onlineVolumes(ctx)), ""); fault != "" {
		return nil, api.Errorf(api.Unavailable, "a rolling update needs a healthy cluster: %s", fault).
			WithHint("`lunarctl status` shows what to do")
	}
	return nodes, nil
}

// order puts this node last, so that the administrator can watch the other nodes through it.
func (s *Service) order(nodes []api.Node) (names []string) {
	for i := range nodes {
		if nodes[i].Name != s.d.Node {
			names = append(names, nodes[i].Name)
		}
	}
	return append(names, s.d.Node)
}

// RebootNode serves POST /v1/nodes/{node}/reboot.
func (s *Service) RebootNode(ctx context.Context, node string, force bool) error {
	machine := s.d.Machines.To(node)
	if _, err := maintenance.ReadBoot.Call(ctx, machine, struct{}{}); err != nil && !force {
		return err // such as the refusal of a package installation, which force does not override
	}
	if !force {
		if err := s.checkReboot(querytimeout.AtLeast(ctx, answerTimeout), node); err != nil {
			return operation.APIError(err)
		}
	}
	if _, err := maintenance.Reboot.Call(ctx, machine, maintenance.RebootOptions{Force: force}); err != nil {
		return err
	}
	s.d.Events.Record(ctx, records.Event{Kind: "node.reboot", Text: "node " + node + " is rebooting"})
	return nil
}

func (s *Service) checkReboot(ctx context.Context, node string) error {
	nodes, err := s.members(ctx)
	if err != nil {
		return refusalOf(err).WithForceHint("use --force to reboot without the check for an outage")
	}
	r, err := s.d.Store.Get(ctx)
	if err != nil {
		return err
	}
	if r.Value.State == steps.Running {
		return api.Errorf(api.Busy, "%s", summary(&r.Value)).WithForceHint("wait for it to finish, or use --force")
	}
	return s.checkSpare(ctx, node, len(nodes), steps.Stall{})
}

func refusalOf(err error) *api.Error {
	refusal := api.Errorf(api.Failed, "%v", err)
	errors.As(operation.APIError(err), &refusal)
	return refusal
}

func onNode(name string, err error) error {
	refusal := refusalOf(err)
	return refusal.Reworded("node %s: %s", name, refusal.Message)
}
