package main

import (
	"context"
	"net"
	"os"

	"github.com/spf13/cobra"

	"lunar/appliance/service/transfer/diskfile"
)

// convertCommand returns the hidden command that lunar-convert@.service runs.
func (c systemCommands) convertCommand() *cobra.Command {
	cmd := c.verb("convert", "Run qemu-img as requested by lunard on standard input", "", nil,
		func(ctx context.Context, _ []string) error {
			conn, err := net.FileConn(os.Stdin)
			if err != nil {
				return err
			}
			return diskfile.ServeConverter(ctx, conn)
		})
	cmd.Hidden = true
	return cmd
}
