package main

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// hostCommands implements `lunarctl host`.
type hostCommands struct{ *cli }

func (c hostCommands) command() *cobra.Command {
	return noun("host", "Initiators and their paths",
		c.verb("list", "List the hosts that are logged in, and the nodes that they reach", 0, c.list),
		c.verb("show INITIATOR", "Show the working and lost paths of a host", 1, c.show),
		c.verb("forget-paths INITIATOR", "Stop expecting the paths that a host has lost", 1, c.forgetPaths))
}

func (c hostCommands) read(ctx context.Context) ([]api.Host, error) {
	all, err := c.client.Hosts(ctx)
	display.WarnSilentNodes(c.err, "the sessions", all.Silent)
	return all.Hosts, err
}

func (c hostCommands) list(ctx context.Context, _ []string) error {
	hosts, err := c.read(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, hosts, "INITIATOR SESSIONS NODES PATHS LOST", func(h *api.Host) []string {
		lost := len(h.LostPaths())
		return []string{h.Initiator, strconv.Itoa(h.Sessions), strings.Join(h.Nodes, ","),
			strconv.Itoa(len(h.Paths) - lost), strconv.Itoa(lost)}
	})
}

func (c hostCommands) show(ctx context.Context, args []string) error {
	hosts, err := c.read(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(hosts, func(h api.Host) bool { return strings.EqualFold(h.Initiator, args[0]) })
	if i < 0 {
		return api.Errorf(api.NotFound, "host %q is not logged in", args[0]).WithHint("`lunarctl host list` shows the hosts")
	}
	if c.json {
		return c.printJSON(hosts[i])
	}
	const header = "NODE PORTAL ADDRESS SESSIONS LOST-SINCE LOST-TARGETS"
	return printList(c.cli, hosts[i].Paths, header, func(p *api.HostPath) []string {
		return []string{p.Node, p.Portal, p.Address, strconv.Itoa(p.Sessions), timeCell(p.LostSince),
			strings.Join(p.LostTargets, ",")}
	})
}

func (c hostCommands) forgetPaths(ctx context.Context, args []string) error {
	if err := c.client.ForgetHostPaths(ctx, args[0]); err != nil {
		return err
	}
	return c.printDone("the lost paths of %s are no longer expected", args[0])
}
