package main

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

func (c targetCommands) offerCommand() *cobra.Command {
	var r api.TargetNodes
	var all bool
	cmd := c.verb("offer IQN --nodes NODE,... | --count N | --all",
		"Choose the nodes on which hosts discover a target",
		"lunarctl target offer iqn.2026-01.example:vms --count 4\n"+
			"lunarctl target offer iqn.2026-01.example:vms --nodes node1,node2\n"+
			"lunarctl target offer iqn.2026-01.example:vms --all",
		takes(c.targetNames), func(ctx context.Context, args []string) error {
			named := len(r.Nodes) > 0
			if r.Count < 0 || named && r.Count > 0 || all == (named || r.Count > 0) {
				return usagef("use exactly one of --nodes, --count with a positive number, or --all")
			}
			if err := c.client.SetTargetNodes(ctx, args[0], r); err != nil {
				return err
			}
			t, err := c.findTarget(ctx, args[0])
			if err != nil {
				return err
			}
			return c.printOne(t, "%s is offered on %s; hosts see that at their next discovery",
				t.Name, cmp.Or(strings.Join(t.Nodes, ", "), "all nodes"))
		})
	cmd.Flags().StringSliceVar(&r.Nodes, "nodes", nil, "offer it on these nodes")
	cmd.Flags().IntVar(&r.Count, "count", 0, "offer it on this many nodes, which Lunar chooses")
	cmd.Flags().BoolVar(&all, "all", false, "offer it on all nodes, including those that join later")
	return cmd
}
