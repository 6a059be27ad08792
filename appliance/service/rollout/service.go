// Package rollout updates the appliance nodes of a cluster one at a time. It does the I/O for package steps, which
// makes the decisions and describes the protocol.
package rollout

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/machine/agent"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/clusterops"
	"lunar/appliance/service/machines"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/rollout/steps"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node     string // this node's name
	StateDir string
	Log      *slog.Logger
	Store    *records.RolloutStore
	Events   *events.Recorder
	Peers    *peers.Client
	Machines *machines.Relay
	Cluster  *clusterops.Service
	Volumes  func(context.Context) []api.VolumeDetail
	Sessions func(context.Context) api.Sessions
}

// Service starts rolling updates, and does this node's part in them.
type Service struct {
	d     Deps
	agent agent.Client // this node's, with time to write a slow boot disk
	wake  chan struct{}

	uploading atomic.Bool
	files     sync.Mutex // keeps the sweep from a bundle that has no record yet
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	local := d.Machines.Local
	local.Timeout = steps.StepLimit
	return &Service{d: d, agent: local, wake: make(chan struct{}, 1)}
}

// ClusterUpdate serves GET /v1/cluster/update.
func (s *Service) ClusterUpdate(ctx context.Context) (api.ClusterUpdate, error) {
	r, err := s.d.Store.Get(ctx)
	return describe(&r.Value), operation.APIError(err)
}

func describe(r *records.Rollout) api.ClusterUpdate {
	if r.ID == "" {
		return api.ClusterUpdate{State: api.UpdateNone}
	}
	out := api.ClusterUpdate{
		State: api.UpdateState(r.State), ID: r.ID, Version: r.Version, Started: r.Started, Reason: r.Reason,
	}
	plain, _ := steps.Split(*r)
	for _, n := range plain.Nodes {
		out.Nodes = append(out.Nodes, api.NodeUpdate{Node: n.Name, From: n.From, Step: n.Step})
	}
	return out
}

// CancelUpdate serves POST /v1/cluster/update/cancel.
func (s *Service) CancelUpdate(ctx context.Context) (api.ClusterUpdate, error) {
	return s.change(ctx, steps.Cancel)
}

// ResumeUpdate serves POST /v1/cluster/update/resume.
func (s *Service) ResumeUpdate(ctx context.Context) (api.ClusterUpdate, error) {
	return s.change(ctx, steps.Resume)
}

func (s *Service) change(
	ctx context.Context, apply func(records.Rollout) (records.Rollout, error),
) (api.ClusterUpdate, error) {
	var next records.Rollout
	err := store.RetryOnConflict(func() (bool, error) {
		read, err := s.d.Store.Get(ctx)
		if err != nil {
			return false, err
		}
		if next, err = apply(read.Value); err != nil {
			return false, err
		}
		return s.swap(ctx, read, next)
	})
	return describe(&next), operation.APIError(err)
}

// swap stores next unless the record has changed, and logs the difference as events.
func (s *Service) swap(ctx context.Context, read store.Record[records.Rollout], next records.Rollout) (bool, error) {
	old := &read.Value
	if reflect.DeepEqual(old, &next) {
		return true, nil
	}
	if ok, err := s.d.Store.Swap(ctx, read, next); !ok {
		return false, err
	}
	if old.ID == next.ID {
		s.recordSteps(ctx, old, &next)
	}
	if old.State != next.State {
		s.d.Events.Record(ctx, records.Event{Kind: "update." + next.State, Text: summary(&next)})
	}
	return true, nil
}

func (s *Service) recordSteps(ctx context.Context, old, next *records.Rollout) {
	record := func(node, text string) {
		s.d.Events.Record(ctx, records.Event{Kind: "update.step",
			Text: fmt.Sprintf("update to %s: node %s: %s", next.Version, node, text)})
	}
	before, oldProxy := steps.Split(*old)
	after, proxy := steps.Split(*next)
	for _, n := range after.Nodes {
		same := func(was records.RolloutNode) bool { return was.Name == n.Name && was.Step == n.Step }
		if !slices.ContainsFunc(before.Nodes, same) {
			record(n.Name, n.Step)
		}
	}
	if proxy != "" && proxy != oldProxy {
		record(proxy, "it updates the remaining nodes; "+steps.ConversionNotice)
	}
}

func summary(r *records.Rollout) string {
	if r.State == steps.Stopped {
		return fmt.Sprintf("the rolling update to %s has stopped: %s", r.Version, r.Reason)
	}
	return fmt.Sprintf("the rolling update to %s is %s", r.Version, r.State)
}

// Problems is a health.ClusterSource.
func (s *Service) Problems(ctx context.Context) (problems []api.Problem, unknown []string) {
	switch r, err := s.d.Store.Get(ctx); {
	case err != nil:
		unknown = append(unknown, problemkind.UpdateStopped.Key(problemkind.Subject{}))
	case r.Value.State == steps.Stopped:
		problems = append(problems, problemkind.UpdateStopped.Newf(problemkind.Subject{}, "%s", summary(&r.Value)))
	case r.Value.State == steps.Running:
		problems = append(problems, problemkind.UpdateRunning.Newf(problemkind.Subject{}, "%s", summary(&r.Value)))
	}
	return problems, unknown
}
