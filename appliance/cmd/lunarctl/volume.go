package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/volumesetting"
)

// volumeCommands implements `lunarctl volume`.
type volumeCommands struct{ *cli }

func (c volumeCommands) command() *cobra.Command {
	show := c.verb("show VOLUME", "Show a volume, its state on each node and its I/O",
		"lunarctl volume show Volume1", takes(c.volumeNames), c.show)
	rename := c.verb("rename VOLUME NEW", "Rename a volume; its exports are updated",
		"lunarctl volume rename Volume1 Fast", takes(c.volumeNames, noWords), c.rename)
	redirect := c.redirectCommand()
	drain := c.drainCommand()
	repair := c.repairCommand()
	grow := c.growCommand()
	eject := c.ejectCommand()
	online, offline := c.onlineCommand(), c.offlineCommand()
	return noun("volume", "Back-end LUNs with their file systems",
		c.addCommand(),
		c.verb("list", "List the volumes as seen by this node", "lunarctl volume list", nil, c.list),
		c.approveCommand(),
		show, rename, grow, c.moveCommand(), redirect, online, offline, repair, c.setCommand(), c.replaceCommand(),
		mirrorCommands(c).command(), drain, eject)
}

func (c volumeCommands) addCommand() *cobra.Command {
	var r api.AddVolume
	cmd := c.verb("add DEVICE [MIRROR-DEVICE] [--name N] [--format xfs|ext4] [--force] [--take-over] "+
		"[--allow-unfenced]",
		"Add a block device, or a mirror of two nodes' disks, as a volume",
		"lunarctl volume add /dev/disk/by-id/scsi-36001405abcdef --name Volume1 --format xfs\n"+
			"lunarctl volume add /dev/sdb                # keeps the XFS or ext4 that is there\n"+
			"lunarctl volume add node1:/dev/nvme1n1 node2:/dev/nvme1n1 --name Volume2 --format xfs",
		takes(fileNames, noWords), func(ctx context.Context, args []string) error {
			if err := setDisks(&r, args); err != nil {
				return err
			}
			var v api.Volume
			err := c.withProgress(ctx, args[0], func() (err error) {
				v, err = c.client.AddVolume(ctx, r)
				return err
			})
			if existing := c.addedAlready(ctx, r, err); existing != nil {
				return c.printOne(existing, "%s is already volume %s", r.Device, existing.Name)
			}
			if err != nil {
				return err
			}
			line := display.Sprintf("%s: %s on %s, %s, %s free",
				v.Name, v.FileSystem, display.DisksCell(&v), sizeCell(v.Size), sizeCell(v.Free))
			if v.Mirror != nil {
				line += display.Sprintf("\ncopies: %s", v.Mirror.Text())
			}
			// the text says how long a takeover may pause I/O
			if r.AllowUnfenced && v.Fencing != "" {
				line += display.Sprintf("\nfencing by %s", v.Fencing)
			}
			return c.printOne(v, "%s%s", line, display.NoteLines(v.Notes))
		})
	oneDisk := exactArgs(cmd.Use, 1)
	twoDisks := exactArgs(cmd.Use, 2)
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) < 2 {
			return oneDisk(cmd, args)
		}
		return twoDisks(cmd, args)
	}
	cmd.Long = "Add a block device as a volume. An existing XFS or ext4 file system is used unchanged. " +
		"--format\ncreates a new file system, and refuses a device that contains data unless --force is used." +
		"\n\nTwo devices, each written as NODE:DEVICE, make a mirrored volume on the local disks of two nodes."
	cmd.Flags().StringVar(&r.Name, "name", "", "name (default: the next free VolumeN)")
	cmd.Flags().StringVar(&r.Format, "format", "", "create a new file system, xfs or ext4")
	cmd.Flags().BoolVar(&r.Force, "force", false,
		"with --format: erase the data on the device; without: accept an unreadable volume ID")
	cmd.Flags().BoolVar(&r.TakeOver, "take-over", false, takeOverHelp)
	cmd.Flags().BoolVar(&r.AllowUnfenced, "allow-unfenced", false, volumesetting.AllowUnfencedHelp)
	c.completeFlag(cmd, "format", fixedWords("xfs", "ext4"))
	return cmd
}

func (c volumeCommands) moveCommand() *cobra.Command {
	var to string
	cmd := c.verb("move VOLUME [--to NODE]", "Make another node the coordinator; I/O continues",
		"lunarctl volume move Volume1 --to node2", takes(c.volumeNames),
		func(ctx context.Context, args []string) error {
			m, err := c.client.MoveVolume(ctx, args[0], to)
			if err != nil {
				return err
			}
			return c.printOne(m, "%s: %s is the coordinator, epoch %d", m.Volume, m.Node, m.Epoch)
		})
	cmd.Flags().StringVar(&to, "to", "", "node (default: the best one)")
	c.completeFlag(cmd, "to", c.nodeNames)
	return cmd
}

func (c volumeCommands) list(ctx context.Context, _ []string) error {
	volumes, err := c.client.Volumes(ctx)
	if err != nil {
		return err
	}
	if len(volumes) == 0 && c.isWitness(ctx) {
		return nil
	}
	header := "NAME STATE REASON COORDINATOR FILESYSTEM SIZE FREE DEVICE"
	mirrors := slices.ContainsFunc(volumes, func(v api.Volume) bool { return v.Mirror != nil })
	if mirrors {
		header += " COPIES"
	}
	return printList(c.cli, volumes, header, func(v *api.Volume) []string {
		row := []string{v.Name, string(v.State), v.Reason, v.Coordinator, v.FileSystem, sizeCell(v.Size),
			sizeCell(v.Free), display.DisksCell(v)}
		if mirrors {
			row = append(row, display.CopiesCell(v))
		}
		return row
	})
}

// show prints a volume's properties and a table with one row per node.
func (c volumeCommands) show(ctx context.Context, args []string) error {
	v, err := c.client.Volume(ctx, args[0])
	if err != nil {
		return err
	}
	var space api.VolumeSpace
	var snapshots api.SnapshotSpace
	if v.State == api.Direct || v.State == api.Redirected { // a paused volume does not list its images
		space, snapshots = c.volumeSpace(ctx, args[0]), c.snapshotSpace(ctx, args[0])
	}
	if c.json {
		return c.printJSON(struct {
			api.VolumeDetail
			Promised  int64             `json:"promised,omitempty"`
			Reserve   int64             `json:"snapshot_reserve,omitempty"`
			Snapshots api.SnapshotSpace `json:"snapshots,omitzero"`
		}{v, space.Promised, space.SnapshotReserve, snapshots})
	}
	if err := c.printFields(display.VolumeFields(&v, space, &snapshots)...); err != nil {
		return err
	}
	return c.screen().VolumeTables(&v, &snapshots)
}

func (c volumeCommands) rename(ctx context.Context, args []string) error {
	if err := c.client.RenameVolume(ctx, args[0], args[1]); err != nil {
		return err
	}
	return c.printDone("%s is now %s", args[0], args[1])
}

func (c volumeCommands) redirectCommand() *cobra.Command {
	var all bool
	cmd := c.verb("redirect VOLUME on|off [--all-nodes]", "Send this node's I/O through the coordinator",
		"lunarctl volume redirect Volume1 on", takes(c.volumeNames, fixedWords("on", "off")),
		func(ctx context.Context, args []string) error {
			on, err := parseOnOff(args[1])
			if err != nil {
				return err
			}
			redirect, where := c.client.RedirectVolume, ""
			if all {
				redirect, where = c.client.RedirectVolumeOnAllNodes, ", on all nodes"
			}
			if err := redirect(ctx, args[0], on); err != nil {
				return err
			}
			return c.printDone("%s: redirected I/O %s%s", args[0], args[1], where)
		})
	cmd.Flags().BoolVar(&all, "all-nodes", false, "apply to all nodes, including those that join later")
	return cmd
}
