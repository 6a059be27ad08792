// Package limit implements `lunarctl image limit` and `image limits`, and the flag that limits work in the
// background.
package limit

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/cmd/lunarctl/help"
	"lunar/appliance/cmd/lunarctl/nouns"
)

// bandwidthValue is a flag in bytes per second.
type bandwidthValue struct{ bytes *int64 }

func (bandwidthValue) Type() string { return "string" }

func (v bandwidthValue) String() string { return BandwidthCell(*v.bytes) }

func (v bandwidthValue) Set(text string) (err error) {
	*v.bytes, err = api.ParseBandwidth(text)
	return err
}

// BandwidthFlag adds --bandwidth. what says what it bounds, such as "read from the volume".
func BandwidthFlag(f *pflag.FlagSet, bytesPerSecond *int64, what string) {
	f.Var(bandwidthValue{bytesPerSecond}, "bandwidth", "most bytes a second "+what+", such as 100MiB; 0: no limit")
}

// BandwidthCell returns bytes per second for people, or "" for 0.
func BandwidthCell(bytesPerSecond int64) string {
	if bytesPerSecond == 0 {
		return ""
	}
	return api.FormatSize(bytesPerSecond) + "/s"
}

// Cell returns an image's limit for people, or "" if it has none.
func Cell(l *api.ImageLimit) string {
	if l == nil {
		return ""
	}
	return l.Summary()
}

// Command returns `image limit`.
func Command(c nouns.Shared) *cobra.Command {
	var r api.SetImageLimit
	var burst time.Duration
	var remove bool
	var cmd *cobra.Command
	cmd = c.Verb("limit VOLUME[/PATH] [--iops N] [--bandwidth B] [--burst D] | --exempt | --clear",
		"Show, set or clear the limit of an image, or of each image in a folder", 1,
		func(ctx context.Context, args []string) (err error) {
			var l api.ImageLimit
			given := cmd.Flags().Changed
			sets := given("iops") || given("bandwidth") || given("burst")
			switch r.BurstNS = int64(burst); {
			case sets && (remove || r.Exempt) || remove && r.Exempt:
				return help.Usagef("--clear and --exempt go with no other flag")
			case sets && r.IOPS == 0 && r.Bandwidth == 0:
				return help.Usagef("give --iops, --bandwidth or both; --clear takes a limit away")
			case remove:
				l, err = c.Client().ClearImageLimit(ctx, args[0])
			case sets || r.Exempt:
				l, err = c.Client().SetImageLimit(ctx, args[0], r)
			default:
				l, err = c.Client().ImageLimit(ctx, args[0])
			}
			if err != nil {
				return err
			}
			return printLimit(c, &l)
		})
	cmd.Long = `Show, set or clear the limit of an image's reads and writes, on all nodes together. The flags replace
the whole limit: a rate that is not given is not limited.

VOLUME/FOLDER/, with a slash at its end, or VOLUME gives that limit to each image in it, also to later
ones. An image's own limit comes first, then that of the nearest folder.`
	f := cmd.Flags()
	f.Int64Var(&r.IOPS, "iops", 0, "most commands a second; at least "+strconv.Itoa(api.MinLimitIOPS))
	BandwidthFlag(f, &r.Bandwidth, "read and written")
	f.DurationVar(&burst, "burst", 0, "for how long an image saves up what it does not use, such as 10s")
	f.BoolVar(&r.Exempt, "exempt", false, "have no limit, whatever the folders above have")
	f.BoolVar(&remove, "clear", false, "take the limit or the exemption away; that of a folder above applies again")
	return cmd
}

func printLimit(c nouns.Shared, l *api.ImageLimit) error {
	for _, warning := range l.Warnings {
		_, _ = display.Fprintf(c.Err, "lunarctl: warning: %s\n", warning)
	}
	if strings.HasSuffix(l.Name(), "/") {
		return c.PrintOne(l, "each image in %s: %s", l.Name(), l.Summary())
	}
	return c.PrintOne(l, "%s: %s", l.Name(), l.Summary())
}

// ListCommand returns `image limits`.
func ListCommand(c nouns.Shared) *cobra.Command {
	cmd := c.Verb("limits [VOLUME]", "List the limits of images and folders", 0,
		func(ctx context.Context, args []string) error {
			all, err := c.Client().ImageLimits(ctx, strings.Join(args, ""))
			switch {
			case err != nil:
				return err
			case c.JSON():
				return c.PrintOne(append([]api.ImageLimit{}, all...), "")
			}
			return c.Table("PATH LIMIT", display.Rows(all, func(l *api.ImageLimit) []string {
				return []string{l.Name(), l.Summary()}
			}))
		})
	cmd.Args = cobra.MaximumNArgs(1)
	return cmd
}
