package main

import (
	"context"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// topOrders completes the flag --by.
var topOrders = fixedWords(string(api.ByIOPS), string(api.ByBandwidth), string(api.ByLatency))

// topCommands implements `lunarctl top`.
type topCommands struct{ *cli }

func (c topCommands) command() *cobra.Command {
	var once bool
	var q api.TopQuery
	var order string
	cmd := c.verb("top [--once] [--interval D] [--limit N] [--by ORDER]",
		"Show the cluster's I/O by node, volume, LUN and initiator, until interrupted",
		"lunarctl top\n"+
			"lunarctl top --once --by latency --limit 5",
		nil, func(ctx context.Context, _ []string) error {
			q.Order = api.TopOrder(order)
			if err := q.Fill(); err != nil {
				return usagef("%v", err)
			}
			return c.followTop(ctx, q, once)
		})
	cmd.Long = "Show the I/O of the whole cluster by node, volume, LUN and initiator, refreshed until " +
		"interrupted.\nLatencies are measured from a command's arrival to the sending of its response, and " +
		"are accurate to\na factor of two; DIRECT is the share of I/O that goes straight to the LUN. With " +
		"--json, one line is\nprinted per interval."
	f := cmd.Flags()
	f.BoolVar(&once, "once", false, "measure for one interval and exit")
	f.DurationVar(&q.Window, "interval", api.DefaultTopWindow, "duration of each measurement")
	f.IntVar(&q.Limit, "limit", api.DefaultTopLimit, "number of LUNs and initiators to show, the busiest first")
	f.StringVar(&order, "by", string(api.ByIOPS), "sort order: iops, bandwidth or latency")
	c.completeFlag(cmd, "by", topOrders)
	return cmd
}

func (c topCommands) followTop(ctx context.Context, q api.TopQuery, once bool) error {
	for {
		t, err := c.client.Top(ctx, q)
		if err == nil && c.json {
			err = display.JSON(c.out, t, "")
		} else if err == nil {
			err = c.screen().Top(&t, once)
		}
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // an interrupt is how it ends
		case err != nil || once:
			return err
		}
	}
}
