package main

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/internal/volumesetting"
)

func (c volumeCommands) setCommand() *cobra.Command {
	values := make([]string, len(volumesetting.All))
	var flags, examples []string
	for _, s := range volumesetting.All {
		flag := "--" + s.Name
		flags = append(flags, flag)
		examples = append(examples, "lunarctl volume set Volume1 "+flag+" "+s.Example)
	}
	cmd := c.verb("set VOLUME --SETTING VALUE...", "Change a volume's settings, while it is in use",
		strings.Join(examples, "\n"), takes(c.volumeNames), func(ctx context.Context, args []string) error {
			var r api.ChangeVolume
			for i, s := range volumesetting.All {
				if values[i] == "" {
					continue
				}
				if err := s.Parse(values[i], &r); err != nil {
					return usagef("--%s: %v", s.Name, err)
				}
			}
			if r == (api.ChangeVolume{}) {
				return usagef("use at least one of %s", strings.Join(flags, ", "))
			}
			return c.set(ctx, args[0], r)
		})
	cmd.Long = "Change one or several settings of a volume in use. If one value is refused, nothing changes."
	for i, s := range volumesetting.All {
		cmd.Flags().StringVar(&values[i], s.Name, "", s.Help)
		if words := s.Words(); words != nil {
			c.completeFlag(cmd, s.Name, fixedWords(words...))
		}
	}
	return cmd
}

func (c volumeCommands) set(ctx context.Context, volume string, r api.ChangeVolume) error {
	v, err := c.changeVolume(ctx, volume, r)
	if err != nil {
		return err
	}
	var lines []string
	var args []any
	for _, s := range volumesetting.Given(&r) {
		lines = append(lines, "%s: %s %s")
		args = append(args, v.Name, s.Phrase, s.Text(&v))
	}
	if r.AllowUnfenced != nil && v.Fencing != "" {
		lines = append(lines, "fencing: %s")
		args = append(args, v.Fencing)
	}
	return c.printOne(v, strings.Join(lines, "\n"), args...)
}

// Until 0.10: a 0.8 node has one route for each of its settings, and none for several.
func (c volumeCommands) changeVolume(ctx context.Context, volume string, r api.ChangeVolume) (api.Volume, error) {
	node, err := c.client.Version(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	switch {
	case slices.Contains(node.Features, api.FeatureVolumeSettings):
		return c.client.ChangeVolume(ctx, volume, r)
	case len(volumesetting.Given(&r)) > 1:
	case r.SnapshotFormat != nil:
		return c.client.SetSnapshotFormat(ctx, volume, api.SetSnapshotFormat{Format: *r.SnapshotFormat})
	case r.AllocationUnit != nil:
		return c.client.SetAllocationUnit(ctx, volume, api.SetAllocationUnit{Bytes: *r.AllocationUnit})
	case r.AutoDefragment != nil:
		return c.client.SetAutoDefragment(ctx, volume, *r.AutoDefragment)
	case r.AllowUnfenced != nil:
		return c.client.SetFencing(ctx, volume, api.SetFencing{AllowUnfenced: *r.AllowUnfenced})
	case r.AutoGrow != nil:
		if err := c.client.SetAutoGrow(ctx, volume, *r.AutoGrow); err != nil {
			return api.Volume{}, err
		}
		v, err := c.client.Volume(ctx, volume)
		return v.Volume, err
	}
	return api.Volume{}, api.RequireFeature(node.Node, node.Features, api.FeatureVolumeSettings)
}
