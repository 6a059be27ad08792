package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
)

// sanCommands implements `lunarctl node san`.
type sanCommands struct{ *cli }

func (c sanCommands) command() *cobra.Command {
	show := c.nodeVerb("show", "Show a node's initiator names, portals and paths",
		"lunarctl node san show --all", nil, c.show)
	disconnect := c.nodeVerb("disconnect NAME", "Remove a connection whose disks are not in use",
		"lunarctl node san disconnect array1 --node n2", takes(noWords), c.disconnect)
	rescan := c.nodeVerb("rescan", "Look for new targets and LUNs, including Fibre Channel LUNs",
		"lunarctl node san rescan --all", nil, c.rescan)
	return noun("san", "A node's connections to its storage arrays", show, c.connectCommand(), disconnect, rescan)
}

// sanScope selects the nodes of a command.
type sanScope struct {
	node string
	all  bool
}

func (c sanCommands) nodeVerb(
	use, short, example string, args []candidateFunc, run func(context.Context, sanScope, []string) error,
) *cobra.Command {
	var scope sanScope
	cmd := c.verb(use+" [--node NODE | --all]", short, example, args,
		func(ctx context.Context, args []string) error {
			if scope.all && scope.node != "" {
				return usagef("use --node or --all, not both")
			}
			if scope.node == "" {
				version, err := c.client.Version(ctx)
				if err != nil {
					return err
				}
				scope.node = version.Node
			}
			return run(ctx, scope, args)
		})
	cmd.Flags().StringVar(&scope.node, "node", "", "the node, if not this node")
	cmd.Flags().BoolVar(&scope.all, "all", false, "all storage nodes")
	return cmd
}

func (c sanCommands) connectCommand() *cobra.Command {
	var r api.ConnectSAN
	cmd := c.nodeVerb("connect NAME --portal ADDRESS", "Connect to an array, or replace a connection's settings",
		"lunarctl node san connect array1 --portal 192.0.2.50,198.51.100.50 --user lunar --all\n"+
			"lunarctl node san connect flash --protocol nvme-tcp --portal 192.0.2.60",
		takes(noWords), func(ctx context.Context, scope sanScope, args []string) error {
			if len(r.Portals) == 0 {
				return usagef("use --portal for each path to the array")
			}
			if !terminal.Is(c.in) {
				c.in = unbufferedReader{c.in}
			}
			if err := c.readCHAPSecrets("CHAP", &r.CHAP); err != nil {
				return err
			}
			if err := c.readCHAPSecrets("discovery CHAP", &r.DiscoveryCHAP); err != nil {
				return err
			}
			return c.printStates(c.client.ConnectSAN(ctx, scope.node, args[0], scope.all, r))
		})
	cmd.Long = "The connection is stored only if it works, and is restored after each reboot. Each user's " +
		"secret is\none line of standard input, in this order: --user, --mutual-user, " +
		"--discovery-user,\n--discovery-mutual-user."
	f := cmd.Flags()
	f.StringSliceVar(&r.Portals, "portal", nil, "an address of the array, with an optional port; one for each path")
	f.StringVar(&r.Protocol, "protocol", api.SANISCSI, "iscsi or nvme-tcp")
	f.StringVar(&r.Target, "target", "", "one IQN or NQN, instead of all targets that admit the node")
	f.StringVar(&r.CHAP.User, "user", "", "the node's CHAP user")
	f.StringVar(&r.CHAP.MutualUser, "mutual-user", "", "the array's user, for mutual CHAP")
	f.StringVar(&r.DiscoveryCHAP.User, "discovery-user", "", "the node's CHAP user for discovery")
	f.StringVar(&r.DiscoveryCHAP.MutualUser, "discovery-mutual-user", "",
		"the array's user, for mutual CHAP in discovery")
	c.completeFlag(cmd, "protocol", fixedWords(api.SANISCSI, api.SANNVMeTCP))
	c.completeFlag(cmd, "target", noWords)
	return cmd
}

// unbufferedReader yields one byte at a time, so that reading a line leaves the next line unread.
type unbufferedReader struct{ from io.Reader }

func (r unbufferedReader) Read(p []byte) (int, error) { return r.from.Read(p[:min(len(p), 1)]) }

func (c sanCommands) readCHAPSecrets(kind string, into *api.SANCredentials) (err error) {
	if into.User != "" {
		into.Secret, err = c.readHidden("The " + kind + " secret: ")
	}
	if err == nil && into.MutualUser != "" {
		into.MutualSecret, err = c.readHidden("The mutual " + kind + " secret: ")
	}
	return err
}

func (c sanCommands) disconnect(ctx context.Context, scope sanScope, args []string) error {
	if err := c.client.DisconnectSAN(ctx, scope.node, args[0], scope.all); err != nil {
		return err
	}
	return c.printDone("%s is disconnected", args[0])
}

func (c sanCommands) rescan(ctx context.Context, scope sanScope, _ []string) error {
	return c.printStates(c.client.RescanSAN(ctx, scope.node, scope.all))
}

func (c sanCommands) show(ctx context.Context, scope sanScope, _ []string) (err error) {
	nodes := []api.Node{{Name: scope.node}}
	if scope.all {
		if nodes, err = c.client.Nodes(ctx); err != nil {
			return err
		}
	}
	var states api.SANChange
	var failure error
	for _, n := range nodes {
		if n.Role == "witness" {
			continue
		}
		if s, err := c.client.SAN(ctx, n.Name); err != nil {
			failure = err
		} else {
			states.Nodes = append(states.Nodes, s)
		}
	}
	if len(states.Nodes) == 0 {
		return failure
	}
	return cmp.Or(c.printStates(states, nil), failure)
}

func (c sanCommands) printStates(states api.SANChange, err error) error {
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(states)
	}
	for i, s := range states.Nodes {
		if i > 0 {
			_, _ = fmt.Fprintln(c.out)
		}
		if err := cmp.Or(c.printIdentities(s), c.printPortals(s), c.printPaths(s)); err != nil {
			return err
		}
	}
	return nil
}

func (c sanCommands) printIdentities(s api.SAN) error {
	var ports []string
	for _, p := range s.FibreChannel {
		ports = append(ports, fmt.Sprintf("%s (%s)", p.WWPN, p.State))
	}
	return c.printFields("Node", s.Node, "Initiator name", s.Initiator, "Host NQN", s.HostNQN,
		"WWPNs", strings.Join(ports, ", "), "Fault", s.Fault)
}

func (c sanCommands) printPortals(s api.SAN) error {
	var rows [][]string
	var others []string
	for _, conn := range s.Connections {
		others = append(others, conn.OtherPortals...)
		for _, p := range conn.Portals {
			rows = append(rows, []string{conn.Name, conn.Protocol, p.Address, p.State, p.Reason})
		}
	}
	if len(rows) == 0 {
		return nil
	}
	_, _ = fmt.Fprintln(c.out)
	err := printList(c.cli, rows, "CONNECTION PROTOCOL PORTAL STATE REASON", func(row *[]string) []string {
		return *row
	})
	if len(others) > 0 {
		_, _ = display.Fprintf(c.out, "Advertised, but not in use: %s\n", strings.Join(others, ", "))
	}
	return err
}

func (c sanCommands) printPaths(s api.SAN) error {
	if len(s.Paths) == 0 {
		return nil
	}
	_, _ = fmt.Fprintln(c.out)
	return printList(c.cli, s.Paths, "DISK STATE PORTAL SIZE VOLUME MULTIPATH TARGET", func(p *api.SANPath) []string {
		return []string{p.Disk, p.State, p.Portal, api.RoundSize(p.Size), p.Volume, p.Multipath, p.Target}
	})
}
