package main

import (
	"context"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// maxInitTokens bounds `cluster init --tokens`.
const maxInitTokens = 15

func (c clusterCommands) initCommand() *cobra.Command {
	var tokens int
	cmd := c.verb("init [--tokens N]", "Create a cluster from this node, which keeps its volumes and targets",
		"lunarctl cluster init\n"+
			"lunarctl cluster init --tokens 2",
		nil, func(ctx context.Context, args []string) error {
			switch {
			case tokens < 0 || tokens > maxInitTokens:
				return usagef("--tokens: specify 0 to %d", maxInitTokens)
			case tokens > 0 && c.json:
				return usagef("--tokens prints commands; for JSON, use `lunarctl cluster token`")
			}
			if tokens == 0 {
				return c.init(ctx, args)
			}
			networks, err := c.client.Networks(ctx) // first: a new cluster does not know them at once
			if err == nil {
				err = c.init(ctx, args)
			}
			return firstError(err, func() error { return c.printJoinCommands(ctx, tokens, &networks) })
		})
	cmd.Flags().IntVar(&tokens, "tokens", 0, "also print join commands for this many nodes")
	return cmd
}

func (c clusterCommands) printJoinCommands(ctx context.Context, n int, networks *api.Networks) error {
	s, err := c.client.Cluster(ctx)
	for ; err == nil && n > 0; n-- {
		var t api.Token
		if t, err = c.client.NewToken(ctx, api.NewToken{}); err == nil {
			err = c.printDone("lunarctl cluster join %s --token %s", joinAddress(s.Address, networks), t.Token)
		}
	}
	return err
}

// joinAddress returns an address by which a machine outside the cluster reaches the node. Its address in the
// cluster is one only if an interface has it.
func joinAddress(inCluster string, all *api.Networks) string {
	best := "ADDRESS"
	for i := range all.Networks {
		for _, m := range all.Networks[i].Members {
			for _, text := range m.Addresses {
				text, _, _ = strings.Cut(text, "/")
				a, err := netip.ParseAddr(text)
				usable := err == nil && a.IsGlobalUnicast() && m.Node == all.Node && m.Up
				if usable && (best == "ADDRESS" || text == inCluster) {
					best = text
				}
			}
		}
	}
	return best
}
