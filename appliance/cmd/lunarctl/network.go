package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/values"
)

// networkCommands implements `lunarctl network`.
type networkCommands struct{ *cli }

func (c networkCommands) command() *cobra.Command {
	return noun("network", "The networks between the nodes",
		c.verb("list", "List the networks, their roles and metrics", "lunarctl network list", nil, c.list),
		c.setCommand())
}

func (c networkCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.Networks(ctx)
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(all)
	}
	err = printList(c.cli, all.Networks, "NAME METRIC AUTOMETRIC ROLE SUBNET STATE LIVE-MIGRATION", func(n *api.Network) []string {
		return []string{n.Name, strconv.FormatUint(uint64(n.Metric), 10), trueOrFalse(n.AutoMetric), n.Role,
			strings.Join(n.Subnets, ","), stateCell(n), migrationCell(n)}
	})
	if err != nil {
		return err
	}
	for i := range all.Networks {
		for _, fault := range all.Networks[i].Faults {
			_, _ = display.Fprintf(c.out, "\n%s: %s\n", all.Networks[i].Name, fault.Text)
		}
	}
	for _, r := range all.FallbackRoutes {
		_, _ = display.Fprintf(c.out, "\n%s shares no working network with %s, and is reached at %s on %s\n",
			r.Peer, all.Node, r.Address, r.Interface)
	}
	if all.Fallback != "" {
		_, _ = display.Fprintf(c.out, "\nHeartbeats of %s are stamped by their sockets, not by the kernel: %s\n", all.Node, all.Fallback)
	}
	for _, w := range all.Warnings {
		_, _ = display.Fprintf(c.out, "\n%s\n", w)
	}
	return nil
}

func stateCell(n *api.Network) string {
	if n.Local {
		return "Local"
	}
	return string(n.State)
}

func migrationCell(n *api.Network) string {
	switch {
	case n.LiveMigration && n.LiveMigrationChosen:
		return "yes (chosen)"
	case n.LiveMigration:
		return "yes"
	case n.LiveMigrationChosen:
		return "no (chosen)"
	}
	return ""
}

// trueOrFalse formats b as PowerShell does, whose table of cluster networks this one follows.
func trueOrFalse(b bool) string {
	if b {
		return "True"
	}
	return "False"
}

// onceFlag is a flag that may be given only once.
type onceFlag struct {
	set   bool
	check func(string) error
}

// String implements pflag.Value.
func (*onceFlag) String() string { return "" }

// Type implements pflag.Value.
func (*onceFlag) Type() string { return "" }

// Set implements pflag.Value.
func (o *onceFlag) Set(text string) error {
	if o.set {
		return usagef("it was given twice")
	}
	o.set = true
	return o.check(text)
}

func (c networkCommands) setCommand() *cobra.Command {
	var r api.SetNetwork
	cmd := c.verb("set NAME [--role R] [--metric N] [--live-migration on|auto] [--force]",
		"Change a network's role or priority",
		"lunarctl network set Network1 --role cluster-and-client --metric 1000", takes(c.networkNames),
		func(ctx context.Context, args []string) error {
			if r == (api.SetNetwork{Force: r.Force}) {
				return usagef("nothing to change: use --role, --metric or --live-migration")
			}
			n, err := c.client.SetNetwork(ctx, args[0], r)
			if err != nil {
				return err
			}
			how := "by hand"
			if n.AutoMetric {
				how = "automatic"
			}
			migration := ""
			if cell := migrationCell(&n); cell != "" {
				migration = ", live migration: " + cell
			}
			return c.printOne(n, "%s: role %s, metric %d (%s)%s", n.Name, n.Role, n.Metric, how, migration)
		})
	cmd.Flags().Var(&onceFlag{check: func(s string) error { return parseRole(s, &r) }}, "role",
		"none, client, cluster, or cluster-and-client")
	cmd.Flags().BoolVar(&r.Force, "force", false, "with the role none: end the hosts' sessions on this network")
	cmd.Flags().Var(&onceFlag{check: func(s string) error { return parseMetric(s, &r) }}, "metric",
		fmt.Sprintf("%d to %d, the lowest carries the cluster's traffic; or auto", api.MinMetric, api.MaxMetric))
	cmd.Flags().Var(&onceFlag{check: func(s string) error { return parseMigration(s, &r) }}, "live-migration",
		"on: offer this network to live migration; auto: leave that to the metrics")
	c.completeFlag(cmd, "live-migration", fixedWords("on", "auto"))
	c.completeFlag(cmd, "role", fixedWords(api.RoleNone, api.RoleClient, api.RoleCluster, api.RoleClusterAndClient))
	return cmd
}

func parseMigration(text string, r *api.SetNetwork) error {
	on := text == "on"
	if !on && text != "auto" {
		return usagef("use on or auto; to keep live migration off this network, choose another one")
	}
	r.LiveMigration = &on
	return nil
}

func parseRole(text string, r *api.SetNetwork) error {
	if !slices.Contains([]string{api.RoleNone, api.RoleClient, api.RoleCluster, api.RoleClusterAndClient}, text) {
		return usagef("%q is not a valid role; use %s, %s, %s or %s",
			text, api.RoleNone, api.RoleClient, api.RoleCluster, api.RoleClusterAndClient)
	}
	r.Role = &text
	return nil
}

func parseMetric(text string, r *api.SetNetwork) error {
	var metric uint32
	if text != "auto" {
		n, err := values.ParseNumber(text)
		if err != nil || n < api.MinMetric || n > api.MaxMetric {
			return usagef("%q is not a valid metric; use %d to %d, or auto", text, api.MinMetric, api.MaxMetric)
		}
		metric = uint32(n)
	}
	r.Metric = &metric
	return nil
}
