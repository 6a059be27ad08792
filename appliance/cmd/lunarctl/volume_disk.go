package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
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
	cmd.Flags().BoolVar(&r.AllowUnfenced, "allow-unfenced", false, allowUnfencedHelp)
	return cmd
}

const takeOverHelp = "take a disk that was not ejected or unmounted: a machine that still uses it loses its data"

const allowUnfencedHelp = "share a device without reservations: the cluster then only waits for a failed node " +
	"instead of fencing it"

func (c volumeCommands) setCommand() *cobra.Command {
	var allow, unit, format, defragment string
	cmd := c.verb("set VOLUME --allow-unfenced on|off | --allocation-unit S | --snapshot-format F | "+
		"--auto-defragment on|off|B",
		"Change a volume's setting, while it is in use",
		"lunarctl volume set Volume1 --allow-unfenced on\n"+
			"lunarctl volume set Volume1 --allocation-unit 16KiB\n"+
			"lunarctl volume set Volume1 --snapshot-format reflink\n"+
			"lunarctl volume set Volume1 --auto-defragment 50MiB",
		takes(c.volumeNames), func(ctx context.Context, args []string) error {
			given := slices.DeleteFunc([]string{allow, unit, format, defragment}, func(s string) bool { return s == "" })
			switch {
			case len(given) != 1:
				return usagef("use one of --allow-unfenced, --allocation-unit, --snapshot-format and --auto-defragment")
			case defragment != "":
				return c.setAutoDefragment(ctx, args[0], defragment)
			case format != "":
				return c.setSnapshotFormat(ctx, args[0], api.SnapshotFormat(format))
			case unit != "":
				return c.setAllocationUnit(ctx, args[0], unit)
			}
			on, err := parseOnOff(allow)
			if err != nil {
				return err
			}
			v, err := c.client.SetFencing(ctx, args[0], api.SetFencing{AllowUnfenced: on})
			if err != nil {
				return err
			}
			if v.Fencing == "" {
				return c.printOne(v, "%s: allow-unfenced is %s", v.Name, allow)
			}
			return c.printOne(v, "%s: allow-unfenced is %s\nfencing: %s", v.Name, allow, v.Fencing)
		})
	cmd.Flags().StringVar(&allow, "allow-unfenced", "", "on: "+allowUnfencedHelp)
	cmd.Flags().StringVar(&unit, "allocation-unit", "",
		"how much a first write copies or allocates: 4KiB to 1MiB; initially 64KiB")
	cmd.Flags().StringVar(&format, "snapshot-format", "",
		"format of new snapshots: copy-before-write (default) or reflink")
	cmd.Flags().StringVar(&defragment, "auto-defragment", "",
		"defragment images in the background: on, off, or maximum bytes per second; initially on, with 16MiB")
	c.completeFlag(cmd, "allow-unfenced", fixedWords("on", "off"))
	c.completeFlag(cmd, "auto-defragment", fixedWords("on", "off"))
	c.completeFlag(cmd, "snapshot-format", fixedWords("reflink", "copy-before-write"))
	return cmd
}

func (c volumeCommands) setAutoDefragment(ctx context.Context, volume, value string) (err error) {
	setting := api.AutoDefragment{On: value != "off"}
	if value != "on" && value != "off" {
		if setting.Bandwidth, err = api.ParseBandwidth(value); err != nil || setting.Bandwidth == 0 {
			return usagef("--auto-defragment: use on, off, or bytes per second, such as 50MiB")
		}
	}
	v, err := c.client.SetAutoDefragment(ctx, volume, setting)
	if err != nil {
		return err
	}
	return c.printOne(v, "%s: automatic defragmentation is %s", v.Name, display.DefragmentSetting(&v))
}

func (c volumeCommands) setSnapshotFormat(ctx context.Context, volume string, format api.SnapshotFormat) error {
	if format.Check() != nil {
		return usagef("--snapshot-format: use %s or %s", api.FormatReflink, api.FormatCopyBeforeWrite)
	}
	v, err := c.client.SetSnapshotFormat(ctx, volume, api.SetSnapshotFormat{Format: format})
	if err != nil {
		return err
	}
	return c.printOne(v, "%s: new snapshots have the format %s", v.Name, v.SnapshotFormat)
}

func (c volumeCommands) setAllocationUnit(ctx context.Context, volume, size string) error {
	bytes, err := api.ParseSize(size)
	if err != nil {
		return usagef("--allocation-unit: %v", err)
	}
	v, err := c.client.SetAllocationUnit(ctx, volume, api.SetAllocationUnit{Bytes: bytes})
	if err != nil {
		return err
	}
	return c.printOne(v, "%s: the allocation unit is %s", v.Name, api.FormatSize(v.AllocationUnit))
}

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
