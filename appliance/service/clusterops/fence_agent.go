package clusterops

import (
	"context"

	"lunar/appliance/api"
)

// TestFenceAgent serves POST /v1/nodes/{node}/fence/test. The node need not be a member, so that an agent can be tested
// before the node joins.
func (svc *Service) TestFenceAgent(ctx context.Context, name string) (api.FenceTest, error) {
	agents := svc.deps.Attacher.FenceAgents()
	n, err := svc.Node(ctx, name)
	out := agents.Check(ctx, name)
	out.From = svc.deps.Node
	switch {
	case api.CodeOf(err) == api.NotFound && out.Power == "" && out.Failure == "": // a custom agent accepts any name
		return out, err
	case out.Power == api.PowerOff && (name == svc.deps.Node || err == nil && n.Answers):
		// Such an agent would report a successful fencing while the node still writes.
		out.Failure = "the agent reports that node " + name + " is off, but the node is running: " +
			"its entry in fence.devices addresses another machine"
	}
	return out, nil
}
