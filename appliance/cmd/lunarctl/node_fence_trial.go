package main

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// testFenceAgent tests a node's fence agent without fencing the node.
func (c nodeCommands) testFenceAgent(ctx context.Context, name string) error {
	t, err := c.client.TestFenceAgent(ctx, name)
	if err != nil {
		return err
	}
	switch {
	case c.json:
		err = c.printJSON(t)
	case t.Failure != "":
		c.printCommandOutput(t.Output)
	case t.Power != "":
		_, _ = display.Fprintf(c.out, "%s on node %s reports that node %s is powered %s\n",
			t.Agent, t.From, t.Node, t.Power)
		c.printCommandOutput(t.Output)
	default:
		_, _ = display.Fprintf(c.out, "%s is executable on node %s. It was not run, because a custom agent may "+
			"ignore its arguments.\nOnly `lunarctl node fence %s` proves that it works, and that fences the node.\n",
			t.Agent, t.From, t.Node)
	}
	if t.Failure != "" {
		return api.Errorf(api.Failed, "the fence agent test has failed on node %s: %s", t.From, t.Failure)
	}
	return err
}
