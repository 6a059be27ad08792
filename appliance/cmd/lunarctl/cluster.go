package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// clusterCommands implements `lunarctl cluster`.
type clusterCommands struct{ *cli }

func (c clusterCommands) command() *cobra.Command {
	return noun("cluster", "Manage the cluster and this node's membership",
		c.initCommand(),
		c.verb("status", "Show the members, their votes, and recommended actions",
			"lunarctl cluster status", nil, c.status),
		c.tokenCommand(), c.joinCommand(), c.leaveCommand(), c.shutdownCommand(),
		c.verb("validate", "Check networks, clocks, versions, disk paths and reservations, and suggest fixes",
			"lunarctl cluster validate", nil, c.validate),
		c.saveCommand(), c.restoreCommand())
}

func (c clusterCommands) init(ctx context.Context, _ []string) error {
	var s api.Cluster
	err := c.withProgress(ctx, "", func() (err error) {
		s, err = c.client.InitCluster(ctx)
		return err
	})
	if api.CodeOf(err) == api.Exists {
		if existing, statusErr := c.client.Cluster(ctx); statusErr == nil && existing.ID != "" {
			return c.printOne(existing, "%s is already in cluster %s", existing.Node, existing.ID)
		}
	}
	if err != nil {
		return err
	}
	return c.printOne(s, "cluster %s: %s is its first node, at %s; `lunarctl cluster token` lets another node join%s",
		s.ID, s.Node, s.Address, display.NoteLines(s.Notes))
}

func (c clusterCommands) status(ctx context.Context, _ []string) error {
	s, err := c.client.Cluster(ctx)
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(s)
	}
	id := s.ID
	if id == "" {
		id = "none; `lunarctl cluster init` creates a cluster, `lunarctl cluster join` joins an existing cluster"
	}
	votes := ""
	if s.Voters > 0 {
		votes = fmt.Sprintf("%d of %d voters up", s.Living, s.Voters)
	}
	err = c.printFields("Cluster", id, "Asked", strings.TrimSpace(s.Node+" "+s.Address), "Leader", s.Leader, "Votes", votes, "Reason", s.Reason)
	if err != nil {
		return err
	}
	if len(s.Nodes) > 0 {
		_, _ = fmt.Fprintln(c.out)
		if err := c.printNodes(s.Nodes); err != nil {
			return err
		}
	}
	for _, line := range s.Advice {
		_, _ = display.Fprintf(c.out, "\n%s\n", line)
	}
	return nil
}

func (c clusterCommands) tokenCommand() *cobra.Command {
	var life time.Duration
	var code bool
	cmd := c.verb("token [--life D] [--code]", "Create a single-use token that lets one node join",
		"lunarctl cluster token --life 10m", nil, func(ctx context.Context, _ []string) error {
			if life != 0 && life < time.Second {
				return usagef("--life: %v is too short", life)
			}
			t, err := c.client.NewToken(ctx, api.NewToken{Seconds: int64(life / time.Second), Code: code})
			if err != nil {
				return err
			}
			return c.printOne(t, "%s", t.Token)
		})
	cmd.Flags().DurationVar(&life, "life", 0, "the token's lifetime, such as 10m (default 1h)")
	cmd.Flags().BoolVar(&code, "code", false, "print a join code, which includes this node's addresses")
	return cmd
}

func (c clusterCommands) joinCommand() *cobra.Command {
	var r api.Join
	cmd := c.verb("join [ADDRESS] --token T", "Join a cluster, using a member's ADDRESS or a join code",
		"lunarctl cluster join 192.0.2.10 --token TOKEN", takes(noWords),
		func(ctx context.Context, args []string) (err error) {
			if r.Token == "-" {
				if r.Token, err = c.readWord("Token: "); err != nil {
					return err
				}
			}
			if len(args) > 0 {
				r.Address = args[0]
			} else if !strings.Contains(r.Token, "@") {
				return usagef("specify the ADDRESS of a member, or a join code from `lunarctl cluster token --code`")
			}
			s, err := c.client.JoinCluster(ctx, r)
			if err != nil {
				return err
			}
			return c.printOne(s, "%s has joined cluster %s, with %s%s",
				s.Node, s.ID, otherNodeNames(s.Nodes, s.Node), display.NoteLines(s.Notes))
		})
	cmd.Flags().StringVar(&r.Token, "token", "",
		"the token that 'lunarctl cluster token' printed; - reads it from standard input")
	cmd.Args = cobra.MaximumNArgs(1)
	_ = cmd.MarkFlagRequired("token")
	return cmd
}

func otherNodeNames(nodes []api.Node, self string) string {
	var names []string
	for i := range nodes {
		if nodes[i].Name != self {
			names = append(names, nodes[i].Name)
		}
	}
	return strings.Join(names, ", ")
}

func (c clusterCommands) leaveCommand() *cobra.Command {
	var r api.Leave
	var o offlineDaemon
	cmd := c.verb("leave [--force]", "Remove this node from its cluster, which keeps the volumes and targets",
		"lunarctl cluster leave", nil, func(ctx context.Context, _ []string) error {
			err := c.client.LeaveCluster(ctx, r)
			if api.CodeOf(err) == api.Unreachable && r.Force {
				return c.leaveOffline(ctx, &o, err)
			}
			if err != nil {
				return err
			}
			return c.printDone("this node is no longer in a cluster")
		})
	cmd.Long = "Remove this node from its cluster, which keeps the volumes and targets. While lunard is " +
		"stopped,\n--force also makes the node forget a cluster that has evicted it."
	o.addFlags(cmd)
	cmd.Flags().BoolVar(&r.Force, "force", false,
		"even if initiators are logged in here, this is the last node, or the other nodes are unreachable (then "+
			"evict this node there)")
	return cmd
}
