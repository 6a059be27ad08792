package main

import (
	"context"

	"github.com/spf13/cobra"
)

func (c nodeCommands) forgetPathsCommand() *cobra.Command {
	cmd := c.verb("forget-paths NODE", "Stop expecting SAN paths that were removed on purpose",
		"lunarctl node forget-paths n2", takes(c.nodeNames), func(ctx context.Context, args []string) error {
			if err := c.client.ForgetSANPaths(ctx, args[0]); err != nil {
				return err
			}
			return c.printDone("%s now expects the SAN paths that its kernel has", args[0])
		})
	cmd.Long = "A node expects as many paths to each volume as have ever worked at the same time. This command resets\n" +
		"those numbers. A failed path that is still in a multipath map remains a problem."
	return cmd
}
