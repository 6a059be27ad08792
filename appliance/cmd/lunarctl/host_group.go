package main

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// hostGroupCommands implements `lunarctl host-group`.
type hostGroupCommands struct{ *cli }

func (c hostGroupCommands) command() *cobra.Command {
	shared := hostAccessCommands{
		cli: c.cli, kind: "host group", member: "host", disks: c.disks,
		noun: "host-group", exampleName: "pve", exampleMember: "pve4", names: c.hostGroupNames, members: c.hostNames,
		change: (*api.Client).ChangeHostGroup, remove: (*api.Client).DeleteHostGroup,
		setCHAP: (*api.Client).SetHostGroupCHAP, mapDisk: (*api.Client).MapToHostGroup,
	}
	cmd := noun("host-group", "Groups of hosts that share disks", c.createCommand(),
		c.verb("list", "List the host groups", "lunarctl host-group list", nil, c.list),
		c.verb("show NAME", "Show the disks and hosts of a group",
			"lunarctl host-group show pve", takes(c.hostGroupNames), c.show))
	cmd.AddCommand(shared.verbs()...)
	return cmd
}

func (c hostGroupCommands) createCommand() *cobra.Command {
	var r api.CreateHostGroup
	cmd := c.verb("create NAME [--host HOST] [--adopt TARGET]", "Define a host group",
		"lunarctl host-group create pve --host pve1,pve2,pve3", takes(noWords),
		func(ctx context.Context, args []string) error {
			r.Name = args[0]
			if err := c.client.CreateHostGroup(ctx, r); err != nil {
				return err
			}
			return c.printDone("host group %s is defined", r.Name)
		})
	cmd.Flags().StringSliceVar(&r.Hosts, "host", nil, "members, separated by commas; a host can be in one group")
	cmd.Flags().StringVar(&r.Adopt, "adopt", "", adoptUsage)
	c.completeFlag(cmd, "host", c.hostNames)
	return cmd
}

func (c hostGroupCommands) list(ctx context.Context, _ []string) error {
	all, err := c.readHosts(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, all.Groups, "GROUP HOSTS DISKS CHAP", func(g *api.HostGroup) []string {
		return []string{g.Name, strings.Join(g.Hosts, ","), strconv.Itoa(len(g.Disks)), chapCell(g.CHAP)}
	})
}

func (c hostGroupCommands) find(ctx context.Context, name string) (api.HostGroup, api.Hosts, error) {
	all, err := c.readHosts(ctx)
	g := groupNamed(all, name)
	if err == nil && g.Name == "" {
		err = api.Errorf(api.NotFound, "there is no host group %q", name).
			WithHint("`lunarctl host-group list` shows the groups")
	}
	return g, all, err
}

// groupNamed returns a group, or the zero value.
func groupNamed(all api.Hosts, name string) api.HostGroup {
	for _, g := range all.Groups {
		if strings.EqualFold(g.Name, name) {
			return g
		}
	}
	return api.HostGroup{}
}

func (c hostGroupCommands) disks(ctx context.Context, name string) (own, shared []api.HostDisk, err error) {
	g, _, err := c.find(ctx, name)
	return g.Disks, nil, err
}

func (c hostGroupCommands) show(ctx context.Context, args []string) error {
	g, all, err := c.find(ctx, args[0])
	if err != nil || c.json {
		return firstError(err, func() error { return c.printJSON(g) })
	}
	if err := c.printHostDetails(g.Disks, "Host group", g.Name, "CHAP", chapCell(g.CHAP)); err != nil {
		return err
	}
	all.Hosts = slices.DeleteFunc(all.Hosts, func(h api.Host) bool { return h.Group != g.Name })
	return c.printHosts(all)
}
