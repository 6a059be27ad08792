package main

import "github.com/spf13/cobra"

// systemCommands implements `lunarctl system`: the commands that act on the appliance's own machine, and the
// hidden ones that its units run.
type systemCommands struct{ *cli }

func (c systemCommands) command() *cobra.Command {
	cmd := noun("system", "The appliance's image: its two slots, and updates",
		c.verb("status", "Show both slots, and what the next boot does", "lunarctl system status", nil, c.status),
		c.verb("keep", "Keep an image on trial even if the node has lost volumes or its cluster",
			"lunarctl system keep", nil, c.keep),
		c.installCommand(),
		c.updateCommand(), c.rollbackCommand(), c.rebootCommand(), c.bundleCommand(), c.confirmCommand(),
		c.configureCommand(), c.sanCommand(), c.consoleCommand(), c.filesCommand(), c.growExt4Command(), c.convertCommand(),
		c.runCommand(), c.agentCommand(), c.networkCommand())
	cmd.Long = "An appliance booted from an image has two slots, each with a complete system. An update is " +
		"written\nto the inactive slot and tried at the next boot. It is kept if lunard then serves its " +
		"volumes;\notherwise the machine rolls back."
	return cmd
}
