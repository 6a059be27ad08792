package main

import (
	"cmp"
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
	shared := hostAccessCommands{
		cli: c.cli, kind: "host", member: "initiator", disks: c.disks,
		noun: "host", exampleName: "pve1", exampleMember: "iqn.1993-08.org.debian:01:hba2", names: c.hostNames,
		change: (*api.Client).ChangeHost, remove: (*api.Client).DeleteHost,
		setCHAP: (*api.Client).SetHostCHAP, mapDisk: (*api.Client).MapToHost,
	}
	cmd := noun("host", "Hosts, their disks and their paths", c.createCommand(),
		c.verb("list", "List the hosts, and other initiators that are logged in", "lunarctl host list", nil, c.list),
		c.verb("show NAME|INITIATOR", "Show the disks of a host, and its working and lost paths",
			"lunarctl host show iqn.1993-08.org.debian:01:host1", takes(c.hostNames), c.show),
		c.verb("forget-paths NAME|INITIATOR", "Stop expecting the paths that a host has lost",
			"lunarctl host forget-paths iqn.1993-08.org.debian:01:host1", takes(c.hostNames), c.forgetPaths))
	cmd.AddCommand(shared.verbs()...)
	return cmd
}

func (c hostCommands) createCommand() *cobra.Command {
	var r api.CreateHost
	cmd := c.verb("create NAME --initiator IQN [--adopt TARGET]", "Define a host",
		"lunarctl host create pve1 --initiator iqn.1993-08.org.debian:01:pve1", takes(noWords),
		func(ctx context.Context, args []string) error {
			if len(r.Initiators) == 0 {
				return usagef("--initiator is missing; on Linux, see /etc/iscsi/initiatorname.iscsi")
			}
			r.Name = args[0]
			if err := c.client.CreateHost(ctx, r); err != nil {
				return err
			}
			return c.printDone("host %s is defined", r.Name)
		})
	cmd.Flags().StringSliceVar(&r.Initiators, "initiator", nil, "initiator names, separated by commas")
	cmd.Flags().StringVar(&r.Adopt, "adopt", "", adoptUsage)
	return cmd
}

func (c *cli) readHosts(ctx context.Context) (api.Hosts, error) {
	all, err := c.client.Hosts(ctx)
	display.WarnSilentNodes(c.err, "the sessions", all.Silent)
	if all.Stale {
		c.notice("the cluster database does not answer: hosts and groups may be outdated or missing")
	}
	return all, err
}

func (c hostCommands) list(ctx context.Context, _ []string) error {
	all, err := c.readHosts(ctx)
	return firstError(err, func() error { return c.printHosts(all) })
}

func (c *cli) printHosts(all api.Hosts) error {
	return printList(c, all.Hosts, "HOST GROUP DISKS SESSIONS NODES PATHS LOST", func(h *api.Host) []string {
		lost := len(h.LostPaths())
		disks := ""
		if h.Name != "" {
			disks = strconv.Itoa(len(h.Disks) + len(groupNamed(all, h.Group).Disks))
		}
		return []string{cmp.Or(h.Name, h.Initiator), h.Group, disks, strconv.Itoa(h.Sessions),
			strings.Join(h.Nodes, ","), strconv.Itoa(len(h.Paths) - lost), strconv.Itoa(lost)}
	})
}

// find returns a host and the disks of its group.
func (c hostCommands) find(ctx context.Context, name string) (api.Host, []api.HostDisk, error) {
	all, err := c.readHosts(ctx)
	if err != nil {
		return api.Host{}, nil, err
	}
	matches := func(other string) bool { return strings.EqualFold(other, name) }
	for i := range all.Hosts {
		if h := &all.Hosts[i]; matches(cmp.Or(h.Name, h.Initiator)) || slices.ContainsFunc(h.Initiators, matches) {
			return *h, groupNamed(all, h.Group).Disks, nil
		}
	}
	return api.Host{}, nil, api.Errorf(api.NotFound, "host %q is not logged in and not defined", name).
		WithHint("`lunarctl host list` shows the hosts")
}

func (c hostCommands) disks(ctx context.Context, name string) (own, shared []api.HostDisk, err error) {
	h, shared, err := c.find(ctx, name)
	return h.Disks, shared, err
}

func (c hostCommands) show(ctx context.Context, args []string) error {
	h, shared, err := c.find(ctx, args[0])
	if err != nil || c.json {
		return firstError(err, func() error { return c.printJSON(h) })
	}
	if h.Name != "" {
		err := c.printHostDetails(slices.Concat(h.Disks, shared), "Host", h.Name,
			"Initiators", strings.Join(h.Initiators, ", "), "Group", h.Group, "CHAP for own disks", chapCell(h.CHAP))
		if err != nil {
			return err
		}
	}
	const header = "NODE PORTAL ADDRESS SESSIONS LOST-SINCE LOST-TARGETS"
	return printList(c.cli, h.Paths, header, func(p *api.HostPath) []string {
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
