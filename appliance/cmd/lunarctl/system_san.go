package main

import (
	"context"

	"github.com/spf13/cobra"

	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/machine/san"
)

// sanCommand returns the hidden command that lunar-san.service runs.
func (c systemCommands) sanCommand() *cobra.Command {
	var logOut bool
	cmd := c.verb("san", "Keep this machine logged in to its SAN", "", nil,
		func(ctx context.Context, _ []string) error {
			if logOut {
				return san.Local().LogOut(ctx)
			}
			san.Local().Maintain(ctx, func(err error) {
				_, _ = display.Fprintf(c.err, "lunarctl: %v; retrying\n", err)
			})
			return nil
		})
	cmd.Flags().BoolVar(&logOut, "logout", false, "end the sessions instead")
	cmd.Hidden = true
	return cmd
}
