package main

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// imageCommands implements `lunarctl image`.
type imageCommands struct{ *cli }

func (c imageCommands) command() *cobra.Command {
	list := &cobra.Command{
		Use: "list [VOLUME[/PATH]]", Short: "List the images",
		Args: cobra.MaximumNArgs(1), DisableFlagsInUseLine: true,
		RunE: c.withClient(c.list),
		Example: "lunarctl image list\n" +
			"lunarctl image list Volume1",
		ValidArgsFunction: c.completeArguments(c.volumeNames),
	}
	show := c.verb("show VOLUME/PATH", "Show an image",
		"lunarctl image show Volume1/vm1.img", takes(c.imageNames), c.show)
	rename := c.verb("rename VOLUME/PATH VOLUME/NEWPATH", "Move an unexported image within its volume",
		"lunarctl image rename Volume1/vm1.img Volume1/web/www.img", takes(c.imageNames, c.sameVolumePrefix), c.rename)
	clone, resize, remove := c.cloneCommand(), c.resizeCommand(), c.deleteCommand()
	return noun("image", "Raw files on volumes that back LUNs", c.createCommand(), list, show, resize, rename, clone, remove,
		c.hookCommand(), c.limitCommand(), c.limitsCommand(),
		c.importCommand(), c.exportCommand(), c.moveCommand(), c.movesCommand(),
		c.recoveredCommand(), c.recoverCommand())
}

// sizeFlag adds a required --size flag and returns a function that parses it.
func sizeFlag(cmd *cobra.Command, usage string) func() (int64, error) {
	text := cmd.Flags().String("size", "", usage)
	_ = cmd.MarkFlagRequired("size")
	return func() (int64, error) { return parseSizeFlag(*text) }
}

func parseSizeFlag(text string) (int64, error) {
	n, err := api.ParseSize(text)
	if err != nil {
		return 0, usagef("--size: %v", err)
	}
	return n, nil
}

func (c imageCommands) createCommand() *cobra.Command {
	var r api.CreateImage
	var bytes func() (int64, error)
	cmd := c.verb("create VOLUME/PATH --size S [--thick]", "Create an image",
		"lunarctl image create Volume1/vm1.img --size 100G\n"+
			"lunarctl image create Volume1/db.img --size 1.5TiB --thick",
		takes(c.volumePrefixes), func(ctx context.Context, args []string) (err error) {
			if r.Size, err = bytes(); err != nil {
				return err
			}
			r.Image = args[0]
			var i api.Image
			err = c.withProgress(ctx, r.Image, func() (err error) {
				i, err = c.client.CreateImage(ctx, r)
				return err
			})
			if existing := c.createdAlready(ctx, r, err); existing != nil {
				return c.printOne(existing, "%s already exists: %s, empty", existing.Name(), api.FormatSize(existing.Size))
			}
			if err != nil {
				return err
			}
			c.warnOfOvercommit(ctx, &i)
			return c.printOne(i, "%s: %s, %s allocated", i.Name(), api.FormatSize(i.Size), api.FormatSize(i.Allocated))
		})
	bytes = sizeFlag(cmd, "size, such as 10GiB")
	cmd.Flags().BoolVar(&r.Thick, "thick", false, thickUsage)
	return cmd
}

const thickUsage = "allocate all space now (thick provisioning); snapshots then reserve as much again"

func (c imageCommands) list(ctx context.Context, args []string) error {
	defer c.noteRecovered(ctx, parseListScope(args).volume)
	images, err := listInScope(ctx, c.cli, args, c.client.Images, listScope.hasImage)
	if err != nil {
		return err
	}
	if len(args) == 0 && c.lacksVolumes(ctx, "images") && len(images) == 0 {
		return nil
	}
	return printList(c.cli, images, "IMAGE SIZE ALLOCATED MAPPED", func(i *api.Image) []string {
		if i.Unreadable {
			return []string{i.Name(), "unreadable", "", mappingsCell(i.Mapped)}
		}
		return []string{i.Name(), api.RoundSize(i.Size), api.RoundSize(i.Allocated), mappingsCell(i.Mapped)}
	})
}

func mappingsCell(m []api.Mapping) string {
	parts := make([]string, len(m))
	for i := range m {
		parts[i] = fmt.Sprintf("%s/%d", m[i].Target, m[i].LUN)
	}
	return strings.Join(parts, ",")
}

func (c imageCommands) show(ctx context.Context, args []string) error {
	i, err := c.client.Image(ctx, args[0])
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(i)
	}
	return c.printFields("Image", i.Name(), "Size", fmt.Sprintf("%s (%d bytes)", api.FormatSize(i.Size), i.Size),
		"Allocated", api.RoundSize(i.Allocated), "Mapped", mappingsCell(i.Mapped), "Modified", timeCell(i.Modified),
		"Extents", display.ExtentsCell(&i), "Needs no backup", display.YesOrEmpty(i.BackupExempt),
		"Limit", limitCell(i.Limit))
}

func (c imageCommands) resizeCommand() *cobra.Command {
	var r api.ChangeImage
	var text string
	cmd := c.verb("resize VOLUME/PATH --size [+]S [--force]", "Grow or shrink an image",
		"lunarctl image resize Volume1/vm1.img --size 200GiB\n"+
			"lunarctl image resize Volume1/vm1.img --size +50G",
		takes(c.imageNames), func(ctx context.Context, args []string) (err error) {
			more, adds := strings.CutPrefix(strings.TrimSpace(text), "+")
			if r.Size, err = parseSizeFlag(more); err != nil {
				return err
			}
			if r.Size == 0 {
				return usagef("--size: the size or increase must be greater than zero")
			}
			if adds {
				now, err := c.client.Image(ctx, args[0])
				if err != nil {
					return err
				}
				r.Size = min(r.Size, math.MaxInt64-now.Size) + now.Size
			}
			i, err := c.client.ChangeImage(ctx, args[0], r)
			if err != nil {
				return err
			}
			c.warnOfOvercommit(ctx, &i)
			return c.printOne(i, "%s: %s", i.Name(), api.FormatSize(i.Size))
		})
	cmd.Flags().StringVar(&text, "size", "", "new size, such as 20GiB; +5GiB adds that much")
	_ = cmd.MarkFlagRequired("size")
	cmd.Flags().BoolVar(&r.Force, "force", false, "shrink even if data is cut off: data beyond the new end is lost")
	return cmd
}

func (c imageCommands) rename(ctx context.Context, args []string) error {
	i, err := c.client.ChangeImage(ctx, args[0], api.ChangeImage{Name: args[1]})
	if err != nil {
		return err
	}
	return c.printOne(i, "%s is now %s", args[0], i.Name())
}

// unverifiedUsage describes the flag --unverified of a command that reads a snapshot.
const unverifiedUsage = "accept a snapshot that could not be verified after a repair"

func (c imageCommands) cloneCommand() *cobra.Command {
	var unverified bool
	cmd := c.verb("clone VOLUME/PATH[@SNAPSHOT] VOLUME/NEWPATH [--unverified]",
		"Create a copy that shares its blocks with the source",
		"lunarctl image clone Volume1/vm1.img Volume1/vm2.img\n"+
			"lunarctl image clone Volume1/vm1.img@monday Volume1/vm1-monday.img",
		takes(c.mappableNames, c.sameVolumePrefix), func(ctx context.Context, args []string) error {
			i, err := c.client.CreateImage(ctx, api.CreateImage{From: args[0], Image: args[1], Unverified: unverified})
			if err != nil {
				return err
			}
			c.warnOfOvercommit(ctx, &i)
			return c.printOne(i, "%s: a clone of %s, %s", i.Name(), args[0], api.FormatSize(i.Size))
		})
	cmd.Flags().BoolVar(&unverified, "unverified", false, unverifiedUsage)
	return cmd
}

func (c imageCommands) deleteCommand() *cobra.Command {
	var force bool
	cmd := c.verb("delete VOLUME/PATH [--force]", "Delete an image",
		"lunarctl image delete Volume1/vm1.img --force", takes(c.imageNames),
		func(ctx context.Context, args []string) error {
			return c.reportDeletion(ctx, args[0], c.client.DeleteImage(ctx, args[0], force))
		})
	cmd.Flags().BoolVar(&force, "force", false, "delete the image even if it holds data: the data is lost")
	return cmd
}
