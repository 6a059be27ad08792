package main

import (
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/cmd/lunarctl/help"
)

// exactArgs requires n arguments. Its error takes the name of a missing one from use.
func exactArgs(use string, n int) cobra.PositionalArgs {
	names := strings.Fields(use)[1:]
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) < n:
			return usagef("%s is missing: %s", names[len(args)], help.UsageLine(cmd))
		case len(args) > n:
			return usagef("unexpected argument %q: %s", args[n], help.UsageLine(cmd))
		}
		return nil
	}
}

// addUsageAids adds help, completion and the common grammar of values to all commands.
func (c *cli) addUsageAids(root *cobra.Command) {
	root.SetVersionTemplate("lunarctl {{.Version}}\n")
	help.Install(root, display.Width(c.out))
	help.Walk(root, func(cmd *cobra.Command) {
		c.normalizeFlags(cmd)
		c.completeObjectFlags(cmd)
	})
}
