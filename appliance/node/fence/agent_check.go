package fence

import (
	"context"
	"strings"

	"lunar/appliance/api"
)

// Check tests a node's agent without fencing the node. It asks a standard agent for the power state. It only looks
// a custom agent up, because that agent might power the node off whatever its arguments say.
func (o AgentOptions) Check(ctx context.Context, node string) api.FenceTest {
	out := api.FenceTest{Node: node}
	stored, err := o.confirmedDevice(ctx, node)
	switch d := o.deviceOf(node); {
	case err != nil:
	case stored != nil:
		out, _ = o.CheckDevice(ctx, node, stored)
	case d != nil:
		out.Agent = d.Agent
		var call agentCall
		if call, err = standardCall(d, actionStatus); err == nil {
			err = o.queryPower(ctx, call, &out)
		}
	case len(o.Command) > 0:
		out.Agent = o.Command[0]
		err = o.find(ctx, out.Agent)
	default:
		err = noAgentError(node)
	}
	if err != nil {
		out.Failure = err.Error()
	}
	return out
}

func (o AgentOptions) queryPower(ctx context.Context, call agentCall, out *api.FenceTest) error {
	result, err := o.run(ctx, call)
	out.Output = result.Output
	switch {
	case err == nil:
		out.Power = api.PowerOn
	case result.Status == statusOff && strings.Contains(result.Output, outputOff): // a usage error may exit with 2 too
		out.Power = api.PowerOff
	default:
		return err
	}
	return nil
}
