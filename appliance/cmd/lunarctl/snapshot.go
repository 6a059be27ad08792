package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// snapshotCommands implements `lunarctl snapshot`.
type snapshotCommands struct{ *cli }

func (c snapshotCommands) command() *cobra.Command {
	list := c.listCommand()
	diff := c.verb("diff VOLUME/PATH@A VOLUME/PATH@B", "Show where an image differs between two snapshots",
		"lunarctl snapshot diff Volume1/vm1.img@monday Volume1/vm1.img@tuesday",
		takes(c.snapshotNames, c.snapshotsOfImage), c.diff)
	measure := c.verb("measure VOLUME", "Measure the space used by snapshots on a volume with large images",
		"lunarctl snapshot measure Volume1", takes(c.volumeNames), c.measure)
	create, remove, revert := c.createCommand(), c.deleteCommand(), c.revertCommand()
	convert := c.verb("convert VOLUME", "Convert copy-before-write snapshots to plain files, and switch to reflink",
		"lunarctl snapshot convert Volume1", takes(c.volumeNames), c.convert)
	return noun("snapshot", "Manage point-in-time snapshots of images",
		create, list, remove, diff, revert, measure, convert)
}

func (c snapshotCommands) createCommand() *cobra.Command {
	var name string
	var noHooks, wait bool
	cmd := &cobra.Command{
		Use:   "create VOLUME[/PATH]... [--name S] [--no-hooks] [--wait]",
		Short: "Take a point-in-time snapshot of images on one volume",
		Args:  cobra.MinimumNArgs(1), DisableFlagsInUseLine: true,
		RunE: c.withClient(func(ctx context.Context, args []string) error {
			images, err := c.expandVolumes(ctx, args)
			if err != nil {
				return err
			}
			s, err := c.client.CreateSnapshot(ctx,
				api.CreateSnapshot{Images: images, Name: name, NoHooks: noHooks, Wait: wait})
			if err != nil {
				return err
			}
			for _, w := range s.Warnings {
				c.notice("%s", w)
			}
			more := ""
			if s.Hooks > 0 {
				more = ", " + plural(s.Hooks, "hook") + " ran"
			}
			if s.Unfinished {
				more += "; it is usable now, and will be finished in the background"
			}
			return c.printOne(s, "%s@%s: %s, I/O was held for %v%s", s.Volume, s.Name, plural(len(s.Images), "image"),
				pauseDuration(s.HoldNS), more)
		}),
		Example: "lunarctl snapshot create Volume1/vm1.img Volume1/vm2.img --name monday\n" +
			"lunarctl snapshot create Volume1                  # all its images",
		ValidArgsFunction: c.completeArguments(c.imageNames),
	}
	cmd.Flags().StringVar(&name, "name", "", "the snapshot's name, by default the time")
	cmd.Flags().BoolVar(&noHooks, "no-hooks", false,
		"skip the images' hooks: applications are not quiesced for the snapshot")
	cmd.Flags().BoolVar(&wait, "wait", false, "return only when the snapshot is finished")
	return cmd
}

// expandVolumes replaces each VOLUME and VOLUME/FOLDER/ in args by its images.
func (c snapshotCommands) expandVolumes(ctx context.Context, args []string) (images []string, err error) {
	for _, arg := range args {
		if strings.Contains(arg, "/") && !strings.HasSuffix(arg, "/") {
			images = append(images, arg)
			continue
		}
		all, err := listInScope(ctx, c.cli, []string{arg}, c.client.Images, listScope.hasImage)
		if err != nil {
			return nil, err
		}
		if len(all) == 0 {
			return nil, api.Errorf(api.NotFound, "volume %s has no images", arg)
		}
		for i := range all {
			images = append(images, all[i].Name())
		}
	}
	return images, nil
}

func pauseDuration(ns int64) time.Duration { return time.Duration(ns).Round(10 * time.Microsecond) }

func (c snapshotCommands) listCommand() *cobra.Command {
	var exact bool
	cmd := &cobra.Command{
		Use: "list [VOLUME[/PATH]] [--exact]", Short: "List the snapshots", Args: cobra.MaximumNArgs(1),
		DisableFlagsInUseLine: true,
		RunE:                  c.withClient(func(ctx context.Context, args []string) error { return c.list(ctx, args, exact) }),
		Example:               "lunarctl snapshot list Volume1",
		ValidArgsFunction:     c.completeArguments(c.volumeNames),
	}
	cmd.Flags().BoolVar(&exact, "exact", false, "also measure large snapshots, which may take minutes")
	return cmd
}

func (c snapshotCommands) list(ctx context.Context, args []string, exact bool) error {
	list := c.client.Snapshots
	if exact {
		list = c.client.ExactSnapshots
	}
	all, err := listInScope(ctx, c.cli, args, list, listScope.hasSnapshot)
	if err != nil {
		return err
	}
	if len(args) == 0 && c.lacksVolumes(ctx, "snapshots") && len(all) == 0 {
		return nil
	}
	unknown := func(s api.Snapshot) bool { return s.Unmeasured && s.LastMeasured.IsZero() }
	if i := slices.IndexFunc(all, unknown); i >= 0 && !c.json && !exact {
		defer c.notice("large snapshots are measured on request: add --exact, or run lunarctl snapshot measure %s",
			all[i].Volume)
	}
	header := "SNAPSHOT SIZE EXCLUSIVE TAKEN HOLD"
	showFormat := slices.ContainsFunc(all, func(s api.Snapshot) bool { return s.CopyBeforeWrite })
	if showFormat {
		header += " FORMAT"
	}
	return printList(c.cli, all, header, func(s *api.Snapshot) []string {
		exclusive := api.RoundSize(s.Exclusive)
		switch {
		case s.Unverified:
			exclusive = "unverified"
			c.notice("%s is unverified: %s; `image clone` and `image export` accept it with --unverified",
				s.FullName(), s.Damaged)
		case s.Damaged != "":
			exclusive = "damaged"
			c.notice("%s is damaged, and can only be deleted: %s", s.FullName(), s.Damaged)
		case s.Unreadable:
			exclusive = "unreadable"
			c.notice("%s cannot be read; if the disk is healthy, check the volume's file system", s.FullName())
		case s.Stalled != "":
			exclusive = "stalled"
			c.notice("%s cannot be finished: %s", s.FullName(), s.Stalled)
		case s.Unfinished:
			exclusive = "unfinished"
		case !s.LastMeasured.IsZero():
			exclusive = api.RoundSize(s.LastExclusive) + "@" + timeCell(s.LastMeasured)
		case s.Unmeasured:
			exclusive = "unmeasured"
		}
		row := []string{s.FullName(), api.RoundSize(s.Size), exclusive, timeCell(s.Taken),
			pauseDuration(s.HoldNS).String()}
		switch {
		case s.CopyBeforeWrite:
			row = append(row, string(api.FormatCopyBeforeWrite))
		case showFormat:
			row = append(row, string(api.FormatReflink))
		}
		return row
	})
}

func (c snapshotCommands) convert(ctx context.Context, args []string) error {
	var result api.ConvertedSnapshots
	err := c.withProgress(ctx, args[0], func() (err error) {
		result, err = c.client.ConvertSnapshots(ctx, args[0])
		return err
	})
	if err != nil {
		return err
	}
	return c.printOne(result, "%s: %s converted; all its snapshots are plain files, and new snapshots are reflinks",
		result.Volume, plural(result.Converted, "snapshot"))
}

func (c snapshotCommands) measure(ctx context.Context, args []string) error {
	var space api.SnapshotSpace
	err := c.withProgress(ctx, args[0], func() (err error) {
		space, err = c.client.MeasureSnapshots(ctx, args[0])
		return err
	})
	switch {
	case err != nil:
		return err
	case space.Snapshots == 0:
		return c.printOne(space, "%s has no snapshots", args[0])
	}
	return c.printOne(space, "%s", display.SnapshotLine(&space))
}

func (c snapshotCommands) deleteCommand() *cobra.Command {
	var force bool
	cmd := c.verb("delete VOLUME[/PATH]@SNAPSHOT [--force]", "Delete a snapshot, or one image of it",
		"lunarctl snapshot delete Volume1/vm1.img@monday\n"+
			"lunarctl snapshot delete Volume1@monday --force   # of all its images",
		takes(c.snapshotNames), func(ctx context.Context, args []string) error {
			return c.reportDeletion(ctx, args[0], c.client.DeleteSnapshot(ctx, args[0], force))
		})
	cmd.Flags().BoolVar(&force, "force", false,
		"delete the snapshot even if it holds the only copy of some data: that data is lost")
	return cmd
}

func (c snapshotCommands) revertCommand() *cobra.Command {
	var force bool
	cmd := c.verb("revert VOLUME/PATH@SNAPSHOT [--force]", "Revert an unexported image to a snapshot",
		"lunarctl snapshot revert Volume1/vm1.img@monday --force", takes(c.snapshotNames),
		func(ctx context.Context, args []string) error {
			i, err := c.client.Revert(ctx, args[0], force)
			if err != nil {
				return err
			}
			return c.printOne(i, "%s is reverted to %s: %s", i.Name(), args[0], api.FormatSize(i.Size))
		})
	cmd.Flags().BoolVar(&force, "force", false, "discard the data written since the snapshot")
	return cmd
}

func (c snapshotCommands) diff(ctx context.Context, args []string) error {
	d, err := c.client.Diff(ctx, args[0], args[1])
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(d)
	}
	rows := make([][]string, len(d.Changed))
	for i, r := range d.Changed {
		rows[i] = []string{fmt.Sprint(r.Offset), fmt.Sprint(r.Length)}
	}
	return c.printTable("OFFSET LENGTH", rows)
}
