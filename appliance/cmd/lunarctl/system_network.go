package main

import (
	"github.com/spf13/cobra"

	"lunar/appliance/machine/firstboot"
)

// networkCommand returns the hidden command that runs when the agent stops, and after a change on the screen.
func (c systemCommands) networkCommand() *cobra.Command {
	cmd := c.verb("network", "Put this machine's confirmed network settings into effect", "", nil, nil)
	cmd.Hidden = true
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c.parsed = true
		return firstboot.Local().Network().Recover(cmd.Context())
	}
	return cmd
}
