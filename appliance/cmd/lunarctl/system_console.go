package main

import (
	"context"
	"errors"
	"os"

	"github.com/spf13/cobra"

	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/machine/console"
	"lunar/appliance/machine/firstboot"
)

// configureCommand returns the hidden command that lunar-configure.service runs.
func (c systemCommands) configureCommand() *cobra.Command {
	cmd := c.verb("configure", "Apply the name, network, join address and ssh key provided to this machine", "", nil,
		c.configure)
	cmd.Hidden = true
	return cmd
}

func (c systemCommands) configure(context.Context, []string) error {
	r, err := firstboot.Local().Configure()
	for name, why := range r.Problems {
		_, _ = display.Fprintf(c.err, "lunarctl: the setting %s is wrong: %s\n", name, why)
	}
	for _, note := range r.Notes {
		_, _ = display.Fprintf(c.err, "lunarctl: %s\n", note)
	}
	if err != nil {
		return err
	}
	return c.printOne(r, "this machine is %s", r.Name)
}

// consoleCommand returns the hidden command that lunar-console@.service runs.
func (c systemCommands) consoleCommand() *cobra.Command {
	cmd := c.verb("console", "Show this machine's state on a terminal, with a menu to fix it", "", nil,
		func(ctx context.Context, _ []string) error {
			m, err := console.Local(c.client)
			if err != nil {
				return err
			}
			err = console.Run(ctx, m, os.Stdin, os.Stdout)
			if errors.Is(err, console.ErrNoTerminal) {
				return usagef("%v", err)
			}
			return err
		})
	cmd.Hidden = true
	return cmd
}
