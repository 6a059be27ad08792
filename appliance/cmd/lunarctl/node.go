package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// nodeCommands implements `lunarctl node`.
type nodeCommands struct{ *cli }

func (c nodeCommands) command() *cobra.Command {
	show := c.verb("show NODE", "Show a node and how it reaches the volumes",
		"lunarctl node show node2", takes(c.nodeNames), c.show)
	resume := c.verb("resume NODE", "Let a node coordinate volumes again",
		"lunarctl node resume node2", takes(c.nodeNames), c.resume)
	return noun("node", "The nodes of the cluster",
		c.verb("list", "List the nodes", "lunarctl node list", nil, c.list),
		show, c.drainCommand(),
		sanCommands(c).command(), fenceDeviceCommands(c).command(),
		c.machineCommand(), c.rebootCommand(),
		c.renameCommand(),
		resume, c.fenceCommand(), c.evictCommand(), c.forgetPathsCommand(), nodeNetworkCommands(c).command())
}

func (c nodeCommands) list(ctx context.Context, _ []string) error {
	nodes, err := c.client.Nodes(ctx)
	if err != nil {
		return err
	}
	return c.printNodes(nodes)
}

func (c *cli) printNodes(nodes []api.Node) error {
	return printList(c, nodes, "NODE STATE ROLE VOTE LEADER COORDINATES ADDRESS JOINED", func(n *api.Node) []string {
		return []string{n.Name, string(n.State), n.Role, n.Vote, yesOrEmpty(n.Leader), strconv.Itoa(n.Coordinates), n.Address,
			timeCell(n.Joined)}
	})
}

func (c nodeCommands) show(ctx context.Context, args []string) error {
	n, err := c.client.Node(ctx, args[0])
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(n)
	}
	number, session := "", "none"
	if n.Number != 0 {
		number = strconv.Itoa(int(n.Number))
	}
	if n.Present {
		session = strconv.FormatUint(n.Incarnation, 10)
	}
	err = c.printFields("Node", n.Name, "State", string(n.State), "Number", number, "Role", n.Role, "Vote", n.Vote, "Leader", yesOrEmpty(n.Leader),
		"Address", n.Address, "Portals", strings.Join(n.Portals, ", "), "Answers", yesOrNo(n.Answers), "Session", session,
		"Draining", yesOrEmpty(n.Draining), "Joined", timeCell(n.Joined), "Features", strings.Join(n.Features, ", "))
	if err != nil {
		return err
	}
	if len(n.Outages) > 0 {
		_, _ = display.Fprintf(c.out, "\n%s cannot be stopped without an outage: %s\n",
			n.Name, strings.Join(n.Outages, "; "))
	}
	_, _ = fmt.Fprintln(c.out)
	return printList(c.cli, n.Volumes, "VOLUME PATH COORDINATES", func(v *api.NodePath) []string {
		path := yesOrNo(v.Path)
		if v.Mirrored && v.Path {
			path = "copy"
		}
		return []string{v.Volume, path, yesOrNo(v.Coordinates)}
	})
}

func (c nodeCommands) drainCommand() *cobra.Command {
	var force bool
	cmd := c.verb("drain NODE [--force]",
		"Move and keep all volumes off a node until it is resumed (maintenance mode)",
		"lunarctl node drain node2", takes(c.nodeNames),
		func(ctx context.Context, args []string) error { return c.drain(ctx, args[0], force) })
	cmd.Flags().BoolVar(&force, "force", false, "even if stopping the node would cause an outage")
	return cmd
}

func (c nodeCommands) drain(ctx context.Context, name string, force bool) error {
	drain := c.client.DrainNode
	if force {
		drain = c.client.ForceDrainNode
	}
	var d api.Drained
	err := c.withProgress(ctx, name, func() (err error) {
		d, err = drain(ctx, name)
		return err
	})
	if err != nil {
		return err
	}
	text := fmt.Sprintf("%s is drained: %s moved", d.Node, plural(len(d.Moved), "volume"))
	if len(d.Stay) > 0 {
		text += "; it keeps " + strings.Join(d.Stay, ", ") + ", which no other node can take over"
	}
	return c.printOne(d, "%s", text)
}

func (c nodeCommands) resume(ctx context.Context, args []string) error {
	if err := c.client.ResumeNode(ctx, args[0]); err != nil {
		return err
	}
	return c.printDone("%s may coordinate volumes again", args[0])
}

func (c nodeCommands) fenceCommand() *cobra.Command {
	var force, test bool
	cmd := c.verb("fence NODE [--force | --test]", "Fence a node now, or test its fence agent",
		"lunarctl node fence node2 --test\n"+
			"lunarctl node fence node2",
		takes(c.nodeNames), func(ctx context.Context, args []string) error {
			switch {
			case test && force:
				return usagef("use --force or --test, not both")
			case test:
				return c.testFenceAgent(ctx, args[0])
			}
			return c.fence(ctx, args[0], force)
		})
	cmd.Flags().BoolVar(&test, "test", false, "only test this node's agent for NODE; nothing is powered off")
	cmd.Flags().BoolVar(&force, "force", false, "even if it is alive: a fence agent may power it off")
	return cmd
}

func (c nodeCommands) fence(ctx context.Context, name string, force bool) error {
	var fenced api.Fenced
	err := c.withProgress(ctx, name, func() (err error) {
		fenced, err = c.client.FenceNode(ctx, name, force)
		return err
	})
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(fenced)
	}
	_, _ = display.Fprintf(c.out, "%s is fenced from %s\n", fenced.Node, plural(len(fenced.Volumes), "volume"))
	for _, line := range fenced.Volumes {
		_, _ = display.Fprintf(c.out, "  %s\n", line)
	}
	return nil
}

func (c nodeCommands) evictCommand() *cobra.Command {
	var force bool
	cmd := c.verb("evict NODE [--force]", "Fence a lost node and remove it from the cluster",
		"lunarctl node evict node2", takes(c.nodeNames), func(ctx context.Context, args []string) error {
			var e api.Evicted
			err := c.withProgress(ctx, args[0], func() (err error) {
				e, err = c.client.EvictNode(ctx, args[0], force)
				return err
			})
			if err != nil {
				return err
			}
			return c.printEvicted(&e)
		})
	cmd.Flags().BoolVar(&force, "force", false,
		"even if the node is alive, or not proven to be fenced: make sure that it is powered off")
	return cmd
}

func (c nodeCommands) printEvicted(e *api.Evicted) error {
	if c.json {
		return c.printJSON(e)
	}
	_, _ = display.Fprintf(c.out, "%s was removed from the cluster\n", e.Node)
	for _, line := range e.Fenced {
		_, _ = display.Fprintf(c.out, "  fenced from %s\n", line)
	}
	for _, line := range e.Notes {
		_, _ = display.Fprintf(c.err, "lunarctl: not proven: %s\n", line)
	}
	return nil
}
