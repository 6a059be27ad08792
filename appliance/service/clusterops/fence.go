package clusterops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/operation"
)

// FenceNode serves POST /v1/nodes/{node}/fence. It ends every wait for the node's return, and then applies each
// volume's fencing method, even if another proof exists. So it also tests a fence agent.
func (svc *Service) FenceNode(ctx context.Context, name string, force bool) (api.Fenced, error) {
	out := api.Fenced{Node: name, Volumes: []string{}}
	m, err := svc.member(ctx, name)
	if err != nil {
		return out, err
	}
	if err := svc.checkCanFence(ctx, &m, force); err != nil {
		return out, err
	}
	defer svc.deps.Jobs.End(svc.deps.Jobs.Begin("node.fence", name, 0))
	last, err := svc.incarnationOf(ctx, name)
	if err != nil {
		return out, operation.APIError(err)
	}
	proofs, unproven, err := svc.fenceNode(ctx, failover.FenceRequest{Node: name, Number: m.Number, Incarnation: last})
	if err != nil {
		return out, operation.APIError(err)
	}
	for id, proof := range proofs {
		out.Volumes = append(out.Volumes, svc.deps.Volumes.NameOf(id)+": "+proof)
	}
	slices.Sort(out.Volumes)
	svc.deps.Events.Record(context.WithoutCancel(ctx), records.Event{Kind: "node.fence",
		Text: fmt.Sprintf("an administrator fenced node %s from %s", name, words.Count(len(proofs), "volume"))})
	if len(unproven) > 0 {
		return out, api.Errorf(api.Failed, "the fencing of node %s is incomplete: %s", name, strings.Join(unproven, "; ")).
			WithHint("`lunarctl volume show VOLUME` shows the fencing method")
	}
	return out, nil
}

func (svc *Service) checkCanFence(ctx context.Context, m *records.Member, force bool) error {
	switch {
	case m.Name == svc.deps.Node:
		return api.Errorf(api.Invalid, "node %s cannot fence itself", m.Name).WithHint("run the command on another node")
	case m.Witness():
		return api.Errorf(api.Invalid, "node %s is a witness and has no access to volumes", m.Name)
	}
	n, err := svc.Node(ctx, m.Name)
	if err == nil && (n.Answers || n.Present) && !force {
		return api.Errorf(api.Refused, "node %s is alive", m.Name).
			WithForceHint("--force fences it anyway: its hosts lose their paths, and a fence agent may power it off")
	}
	return err
}
