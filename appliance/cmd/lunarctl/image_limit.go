package main

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// limitCell returns an image's limit for people, or "" if it has none.
func limitCell(l *api.ImageLimit) string {
	if l == nil {
		return ""
	}
	return l.Summary()
}

func (c imageCommands) limitCommand() *cobra.Command {
	var r api.SetImageLimit
	var burst time.Duration
	var remove bool
	var cmd *cobra.Command
	cmd = c.verb("limit VOLUME[/PATH] [--iops N] [--bandwidth B] [--burst D] | --exempt | --clear",
		"Show, set or clear the QoS limit of an image or of a folder's images",
		"lunarctl image limit Volume1/vm1.img --iops 2000 --bandwidth 100MiB --burst 10s\n"+
			"lunarctl image limit Volume1/test/ --iops 500\n"+
			"lunarctl image limit Volume1/test/db.img --exempt\n"+
			"lunarctl image limit Volume1/vm1.img --clear",
		takes(c.imageNames), func(ctx context.Context, args []string) (err error) {
			var l api.ImageLimit
			given := cmd.Flags().Changed
			sets := given("iops") || given("bandwidth") || given("burst")
			switch r.BurstNS = int64(burst); {
			case sets && (remove || r.Exempt) || remove && r.Exempt:
				return usagef("--clear and --exempt cannot be combined with other flags")
			case sets && r.IOPS == 0 && r.Bandwidth == 0:
				return usagef("use --iops, --bandwidth or both; --clear removes a limit")
			case remove:
				l, err = c.client.ClearImageLimit(ctx, args[0])
			case sets || r.Exempt:
				l, err = c.client.SetImageLimit(ctx, args[0], r)
			default:
				l, err = c.client.ImageLimit(ctx, args[0])
			}
			if err != nil {
				return err
			}
			return c.printLimit(&l)
		})
	cmd.Long = `Show, set or clear the QoS limit on an image's reads and writes, across all nodes combined. The
flags replace the entire limit: an omitted rate is unlimited.

VOLUME/FOLDER/, with a trailing slash, or VOLUME applies the limit to each image in it, including
images created later. An image's own limit takes precedence, followed by the nearest folder's limit.`
	f := cmd.Flags()
	f.Int64Var(&r.IOPS, "iops", 0, "maximum commands per second; at least "+strconv.Itoa(api.MinLimitIOPS))
	addBandwidthFlag(f, &r.Bandwidth, "read and written")
	f.DurationVar(&burst, "burst", 0, "how long an image accumulates unused allowance for bursts, such as 10s")
	f.BoolVar(&r.Exempt, "exempt", false, "apply no limit, regardless of the parent folders' limits")
	f.BoolVar(&remove, "clear", false, "remove the limit or exemption; a parent folder's limit applies again")
	return cmd
}

func (c imageCommands) printLimit(l *api.ImageLimit) error {
	if strings.HasSuffix(l.Name(), "/") {
		return c.printOne(l, "each image in %s: %s", l.Name(), l.Summary())
	}
	return c.printOne(l, "%s: %s", l.Name(), l.Summary())
}

func (c imageCommands) limitsCommand() *cobra.Command {
	cmd := c.verb("limits [VOLUME[/PATH]]", "List the QoS limits of images and folders",
		"lunarctl image limits Volume1", takes(c.volumeNames), func(ctx context.Context, args []string) error {
			all, err := listInScope(ctx, c.cli, args, c.client.ImageLimits, listScope.hasLimit)
			switch {
			case err != nil:
				return err
			case c.json:
				return c.printJSON(append([]api.ImageLimit{}, all...))
			}
			return c.printTable("PATH LIMIT", display.Rows(all, func(l *api.ImageLimit) []string {
				return []string{l.Name(), l.Summary()}
			}))
		})
	cmd.Args = cobra.MaximumNArgs(1)
	return cmd
}
