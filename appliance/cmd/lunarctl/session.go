package main

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// sessionCommands implements `lunarctl session`.
type sessionCommands struct{ *cli }

func (c sessionCommands) command() *cobra.Command {
	return noun("session", "iSCSI sessions",
		c.verb("list", "List the sessions of all nodes", "lunarctl session list", nil, c.list),
		c.endCommand())
}

func (c sessionCommands) endCommand() *cobra.Command {
	const short = "End an initiator's sessions"
	var r api.EndSessions
	cmd := c.verb("end INITIATOR-IQN [--target IQN] [--node NODE]", short,
		"lunarctl session end iqn.1993-08.org.debian:01:host1 --node node2", takes(noWords),
		func(ctx context.Context, args []string) error {
			r.Initiator = args[0]
			ended, err := c.client.EndSessions(ctx, r)
			if err != nil {
				return err
			}
			return c.printOne(ended, "%s: ended %s", args[0], plural(len(ended.Sessions), "session"))
		})
	cmd.Long = short + ".\n\nMost initiators log in again at once. To lock a host out, use\n" +
		"`lunarctl target allow IQN INITIATOR-IQN --remove --force`."
	cmd.Flags().StringVar(&r.Target, "target", "", "only the sessions with this target")
	cmd.Flags().StringVar(&r.Node, "node", "", "only the sessions on this node")
	return cmd
}

func (c sessionCommands) list(ctx context.Context, _ []string) error {
	all, err := c.client.Sessions(ctx)
	if err != nil {
		return err
	}
	display.WarnSilentNodes(c.err, "the sessions", all.Silent)
	const header = "NODE INITIATOR TARGET ADDRESS PORTAL LANE IN-FLIGHT COMMANDS READ WRITTEN SINCE"
	return printList(c.cli, all.Sessions, header, func(s *api.Session) []string {
		return []string{s.Node, s.Initiator, s.Target, s.Remote, s.Local, strconv.Itoa(s.Lane), strconv.Itoa(s.InFlight),
			strconv.FormatUint(s.Commands, 10), api.RoundSize(int64(s.Read)), api.RoundSize(int64(s.Written)), timeCell(s.Since)}
	})
}
