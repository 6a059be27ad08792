package main

import (
	"errors"
	"net"
	"os"

	"github.com/spf13/cobra"

	"lunar/appliance/internal/rootcmd"
)

// runCommand returns the hidden command that lunar-hook@.service and lunar-fence@.service run. It creates no API
// client, so root's settings for lunarctl cannot make fencing fail.
func (c systemCommands) runCommand() *cobra.Command {
	cmd := c.verb("run", "Run a hook or a fence agent as requested by lunard on standard input", "", nil, nil)
	cmd.Hidden = true
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c.parsed = true
		conn, err := net.FileConn(os.Stdin)
		if err != nil {
			return err
		}
		socket, ok := conn.(*net.UnixConn)
		if !ok {
			return errors.New("standard input is not a unix socket")
		}
		return rootcmd.Serve(cmd.Context(), socket)
	}
	return cmd
}
