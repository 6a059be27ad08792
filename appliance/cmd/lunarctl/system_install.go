package main

import (
	"context"
	"os"

	"github.com/spf13/cobra"

	"lunar/appliance/internal/terminal"
	"lunar/appliance/machine/install"
)

// installCommand returns the command that the installer ISO runs on the screen and the serial line.
func (c systemCommands) installCommand() *cobra.Command {
	var unattended bool
	cmd := c.verb("install", "Install Lunar on a disk of a machine that has booted from the ISO",
		"lunarctl system install", nil, func(ctx context.Context, _ []string) error {
			installer, err := install.Local(c.out)
			switch {
			case err != nil:
				return err
			case unattended:
				return installer.Unattended(ctx)
			case !terminal.Is(os.Stdin):
				return usagef("standard input is not a terminal: use --unattended")
			}
			return installer.Interactive(ctx, os.Stdin)
		})
	cmd.Long = "Lists the disks, asks which disk to erase, installs Lunar on it and restarts the machine. " +
		"The\ninstaller ISO runs this command automatically."
	cmd.Flags().BoolVar(&unattended, "unattended", false,
		"do not prompt, and erase the disk that the setting install-disk selects")
	return cmd
}
