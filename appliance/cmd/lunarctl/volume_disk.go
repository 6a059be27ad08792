package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/volumesetting"
)

func (c volumeCommands) replaceCommand() *cobra.Command {
	var r api.ReplaceVolume
	cmd := c.verb("replace VOLUME DEVICE [--erase] [--force] [--take-over] [--allow-unfenced]",
		"Replace a volume's lost disk",
		"lunarctl volume replace Volume1 /dev/disk/by-id/scsi-36001405fedcba", takes(c.volumeNames, fileNames),
		func(ctx context.Context, args []string) error {
			r.Device = args[1]
			var v api.ReplacedVolume
			err := c.withProgress(ctx, r.Device, func() (err error) {
				v, err = c.client.ReplaceVolume(ctx, args[0], r)
				return err
			})
			return firstError(err, func() error { return c.printOne(v, "%s", display.Replaced(&v)) })
		})
	cmd.Long = "Replace a lost disk with a blank disk, or with a copy of the volume on another LUN. The volume " +
		"keeps\nits name, schedules, tokens, hooks and LUNs. Its backup schedules are paused until you " +
		"resume them."
	cmd.Flags().BoolVar(&r.Erase, "erase", false, "create a new file system: the data on the device is lost")
	cmd.Flags().BoolVar(&r.Force, "force", false, "even if the old disk works, or an absent node may still write to it")
	cmd.Flags().BoolVar(&r.TakeOver, "take-over", false, takeOverHelp)
	cmd.Flags().BoolVar(&r.AllowUnfenced, "allow-unfenced", false, volumesetting.AllowUnfencedHelp)
	return cmd
}

const takeOverHelp = "take a disk that was not ejected or unmounted: a machine that still uses it loses its data"

func (c volumeCommands) ejectCommand() *cobra.Command {
	var force bool
	cmd := c.verb("eject VOLUME [--force]", "Remove a volume from the cluster; its files are kept",
		"lunarctl volume eject Volume1", takes(c.volumeNames),
		func(ctx context.Context, args []string) error { return c.eject(ctx, args, force) })
	cmd.Flags().BoolVar(&force, "force", false, "do not convert copy-before-write snapshots: only Lunar can read them")
	return cmd
}

func (c volumeCommands) eject(ctx context.Context, args []string, force bool) error {
	v, _ := c.client.Volume(ctx, args[0]) // the eject fails alike
	text := display.Ejected(args[0], &v.Volume, c.dependents(ctx, args[0]))
	eject := c.client.EjectVolume
	if force {
		eject = c.client.ForceEjectVolume
	}
	if err := c.withProgress(ctx, args[0], func() error { return eject(ctx, args[0]) }); err != nil {
		return err
	}
	return c.printDone("%s", text)
}

// dependents names a volume's schedules and tokens, as far as the caller may see them.
func (c volumeCommands) dependents(ctx context.Context, volume string) (names []string) {
	schedules, _ := c.client.Schedules(ctx)
	for i := range schedules {
		if schedules[i].Volume == volume {
			names = append(names, "schedule "+schedules[i].Name)
		}
	}
	tokens, _ := c.client.APITokens(ctx)
	for i := range tokens {
		if slices.Contains(tokens[i].Volumes, volume) {
			names = append(names, "token "+tokens[i].Name)
		}
	}
	return names
}
