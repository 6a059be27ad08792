package main

import (
	"context"
	"os"
	"strconv"

	"github.com/spf13/cobra"

	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/service/clusterfs/publish"
	"lunar/datapath/filesystem/ext4grow"
)

// filesRecord stores the host's mount point of the volumes while lunard.service runs.
const filesRecord = "/run/lunar/files"

// filesCommand returns the hidden commands that make the mount in lunard.service's private mount
// namespace visible to the host.
func (c systemCommands) filesCommand() *cobra.Command {
	cmd := noun("files", "Expose the volumes as files on this machine",
		c.verb("show PID", "Expose the mounts in lunard's sandbox to the machine", "", takes(noWords), c.showFiles),
		c.verb("hide", "Stop exposing the volumes", "", nil,
			func(context.Context, []string) error { return publish.Hide(filesRecord) }))
	cmd.Hidden = true
	return cmd
}

func (c systemCommands) showFiles(_ context.Context, args []string) error {
	pid, err := strconv.Atoi(args[0])
	if err != nil || pid <= 0 {
		return usagef("%q is not a valid process ID", args[0])
	}
	path, err := publish.Show(pid, filesRecord)
	if err != nil || path == "" {
		return err
	}
	_, err = display.Fprintf(c.out, "the volumes' files are available under %s\n", path)
	return err
}

// growExt4Command returns the hidden command that lunar-grow@.service runs.
func (c systemCommands) growExt4Command() *cobra.Command {
	cmd := c.verb("grow-ext4", "Grow the file system that lunard passes on standard input", "", nil,
		func(context.Context, []string) error { return ext4grow.Serve(os.Stdin) })
	cmd.Hidden = true
	return cmd
}
