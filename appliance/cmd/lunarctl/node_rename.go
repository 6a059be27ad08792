package main

import (
	"context"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

func (c nodeCommands) renameCommand() *cobra.Command {
	return c.verb("rename NODE NAME", "Rename an appliance that has no cluster and no volume; lunard restarts",
		"lunarctl node rename lunar-3fa91c node1", takes(c.nodeNames, noWords),
		func(ctx context.Context, args []string) error {
			if err := c.client.RenameNode(ctx, args[0], api.RenameNode{Name: args[1]}); err != nil {
				return err
			}
			return c.printDone("%s is renamed to %s", args[0], args[1])
		})
}
