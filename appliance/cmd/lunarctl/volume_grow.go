package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

// spaceLimit bounds a query that only adds to a command's output.
const spaceLimit = 5 * time.Second

func (c volumeCommands) growCommand() *cobra.Command {
	var auto string
	cmd := c.verb("grow VOLUME [--auto on|off]", "Extend a volume to the size of its LUN, while it is in use",
		"lunarctl volume grow Volume1\n"+
			"lunarctl volume grow Volume1 --auto on",
		takes(c.volumeNames), func(ctx context.Context, args []string) error {
			if auto == "" {
				return c.grow(ctx, args[0])
			}
			on, err := parseOnOff(auto)
			if err == nil {
				err = c.client.SetAutoGrow(ctx, args[0], on)
			}
			return firstError(err, func() error { return c.printDone("%s: automatic growth is %s", args[0], auto) })
		})
	cmd.Flags().StringVar(&auto, "auto", "",
		"on: grow automatically whenever the LUN grows; off: grow only with this command")
	c.completeFlag(cmd, "auto", fixedWords("on", "off"))
	return cmd
}

func (c volumeCommands) grow(ctx context.Context, name string) error {
	g, err := c.client.GrowVolume(ctx, name)
	if err != nil {
		return err
	}
	if g.After == g.Before {
		return c.printOne(g, "%s already fills its device (%s); enlarge the LUN to grow it further",
			g.Volume, api.FormatSize(g.After))
	}
	return c.printOne(g, "%s grew from %s to %s", g.Volume, api.FormatSize(g.Before), api.FormatSize(g.After))
}

// volumeSpace returns zeroes if the node cannot tell.
func (c *cli) volumeSpace(ctx context.Context, volume string) api.VolumeSpace {
	ctx, cancel := context.WithTimeout(ctx, spaceLimit)
	defer cancel()
	space, _ := c.client.VolumeSpace(ctx, volume)
	return space
}

// snapshotSpace returns zeroes if the node cannot tell.
func (c *cli) snapshotSpace(ctx context.Context, volume string) api.SnapshotSpace {
	ctx, cancel := context.WithTimeout(ctx, api.SnapshotSpaceLimit+spaceLimit)
	defer cancel()
	space, _ := c.client.SnapshotSpace(ctx, volume)
	return space
}

// warnOfOvercommit warns if a new or resized image may not find room. With --json, standard error
// carries only errors.
func (c *cli) warnOfOvercommit(ctx context.Context, i *api.Image) {
	if c.json {
		return
	}
	switch s := c.volumeSpace(ctx, i.Volume); {
	case s.Overcommitted():
		c.notice("volume %s is overcommitted: %s is provisioned to images, and its size is %s; `lunarctl status` "+
			"warns before it is full",
			i.Volume, api.RoundSize(s.Promised), api.RoundSize(s.Size))
	case s.Size > 0 && i.Size-i.Allocated > s.Free:
		c.notice(
			"volume %s has %s free: it will run out of space before the image is full; `lunarctl status` warns in time",
			i.Volume, api.RoundSize(s.Free))
	}
}
