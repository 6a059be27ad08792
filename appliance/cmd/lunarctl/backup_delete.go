package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

func addTakeOver(cmd *cobra.Command, to *bool) {
	cmd.Flags().BoolVar(to, "take-over", false, "even if another cluster was the last to write to the volume's folder")
}

func (c backupCommands) deleteCommand() *cobra.Command {
	var r api.DeleteBackup
	var from destinationFlags
	cmd := c.verb("delete VOLUME[/PATH] --from DESTINATION [--point POINT]... [--series NAME]... [--all] [--dry-run] "+
		"[--force] [--take-over] [--env-file FILE] [--timeout D]",
		"Delete an image's copies, points, a series or a volume's folder at a destination",
		"lunarctl backup delete Volume1/old.img --from /mnt/backup --dry-run", takes(c.imageNames),
		func(ctx context.Context, args []string) (err error) {
			if r.Volume = args[0]; strings.Contains(args[0], "/") {
				r.Volume, r.Image = "", args[0]
			}
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			narrowed := len(r.Points)+len(r.Series) > 0
			if r.All == (narrowed || r.Image != "") {
				return usagef("specify an image, --point or --series; or only the volume, with --all")
			}
			done, err := c.client.DeleteBackup(ctx, r)
			if err = firstError(err, func() error { return c.showDeletion(done, r.DryRun) }); err != nil {
				return err
			}
			if done.Unreached {
				c.notice("%s cannot be reached, so its copies remain; if it becomes reachable, repeat the command "+
					"to delete them",
					r.From)
			}
			return nil
		})
	cmd.Long = `Delete copies at a destination, even if it is full. VOLUME may be a folder at the destination, and
need not be in the cluster. Deleting an image's last good copy requires --force. --all retires the
destination: the volume's folder, base snapshot and alerts are removed.`
	from.add(cmd, "from")
	addDestinationTimeout(cmd, &r.TimeoutNS)
	addTakeOver(cmd, &r.TakeOver)
	fl := cmd.Flags()
	fl.StringArrayVar(&r.Points, "point", nil, "a point's name, or a unique prefix or time; may be repeated")
	fl.StringArrayVar(&r.Series, "series", nil, "a series, as the list of points shows it; may be repeated")
	fl.BoolVar(&r.All, "all", false, "the volume's whole folder")
	fl.BoolVar(&r.DryRun, "dry-run", false, "show what would be deleted, and change nothing")
	fl.BoolVar(&r.Force, "force", false,
		"even if the image exists on the volume, loses its last good copy, or is needed by a later pinned point")
	return cmd
}

func (c backupCommands) pruneCommand() *cobra.Command {
	var r api.PruneBackups
	var from destinationFlags
	cmd := c.verb("prune VOLUME --from DESTINATION --keep RULES [--series NAME]... [--dry-run] [--take-over] "+
		"[--env-file FILE] [--timeout D]",
		"Apply retention to restore points, without running a backup",
		"lunarctl backup prune Volume1 --from /mnt/backup --keep '7 daily' --dry-run", takes(c.volumeNames),
		func(ctx context.Context, args []string) (err error) {
			if r.Volume = args[0]; r.Keep == "" {
				return usagef("--keep is required")
			}
			if r.From, r.EnvFile, err = from.resolve(); err != nil {
				return err
			}
			done, err := c.client.PruneBackups(ctx, r)
			return firstError(err, func() error { return c.showDeletion(done, r.DryRun) })
		})
	cmd.Long = `Apply --keep to each series of a volume at a destination, even if it is full. No image loses its
last good copy. VOLUME may be a folder at the destination, and need not be in the cluster.`
	from.add(cmd, "from")
	addDestinationTimeout(cmd, &r.TimeoutNS)
	addTakeOver(cmd, &r.TakeOver)
	fl := cmd.Flags()
	fl.StringVar(&r.Keep, "keep", "", `points to keep in each series, by count ("7 daily") or by age ("within 30d")`)
	fl.StringArrayVar(&r.Series, "series", nil, "only this series; may be repeated; default: all")
	fl.BoolVar(&r.DryRun, "dry-run", false, "show what would be deleted, and change nothing")
	return cmd
}

func (c backupCommands) showDeletion(done api.BackupDeletion, dryRun bool) error {
	for _, w := range done.Warnings {
		c.notice("%s", w)
	}
	if c.json {
		return c.printJSON(done)
	}
	if done.Folder == "" && len(done.Points) == 0 {
		return c.printDone("nothing was deleted at the destination")
	}
	heading, freed := "Deleted from", api.RoundSize(done.Freed)
	if dryRun {
		heading, freed = "Would be deleted from", "at least "+freed
	}
	return c.printFields("Folder", done.Folder, heading, strings.Join(done.Points, ", "),
		"Points dropped", strings.Join(done.Dropped, ", "), "Last good copy of", strings.Join(done.LastCopies, ", "),
		"Spared", strings.Join(done.Spared, ", "), "Freed", freed)
}
