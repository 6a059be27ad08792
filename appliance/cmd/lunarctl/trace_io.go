package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

func (c traceCommands) ioCommand() *cobra.Command {
	var q api.TraceQuery
	var lun int
	cmd := c.verb("io [--volume V] [--target T] [--lun N] [--slowest N] [--for D]",
		"Show where this node's I/O spends its time, until interrupted",
		"lunarctl trace io --for 10s\n"+
			"lunarctl trace io --volume Volume1 --slowest 3",
		nil, func(ctx context.Context, _ []string) error {
			if lun < -1 || lun > 0x3fff {
				return usagef("--lun: %d is not a valid LUN", lun)
			}
			if lun >= 0 {
				number := uint16(lun)
				q.LUN = &number
			}
			if err := q.Fill(); err != nil {
				return usagef("%v", err)
			}
			return c.followIO(ctx, q)
		})
	cmd.Long = "Show where this node's I/O spends its time: a heat map of the commands' latencies, one line " +
		"per\ninterval; the histogram of each processing stage, from under 1 µs at the left to over 1 " +
		"minute at\nthe right; the busiest LUNs and initiators; and with --slowest the slowest commands, " +
		"stage by stage,\nalongside the cluster's events at that moment. Times marked as the kernel's come " +
		"from eBPF. With\n--json, one line is printed per interval."
	f := cmd.Flags()
	f.StringVar(&q.Volume, "volume", "", "only this volume")
	f.StringVar(&q.Target, "target", "", "only this target")
	f.IntVar(&lun, "lun", -1, "only this LUN")
	f.IntVar(&q.Slowest, "slowest", 0, fmt.Sprintf("show this many of the slowest commands, %d at most",
		api.MaxTraceSlowest))
	f.IntVar(&q.Limit, "limit", api.DefaultTraceLimit, "number of LUNs and initiators to show, the busiest first")
	f.DurationVar(&q.For, "for", 0, "duration, such as 10s; 0s runs until interrupted")
	f.DurationVar(&q.Interval, "interval", time.Second, "how often")
	return cmd
}

// followIO prints reports as they arrive. An interrupt is not an error.
func (c traceCommands) followIO(ctx context.Context, q api.TraceQuery) error {
	view := display.NewIOView(c.screen(), q)
	show := view.Show
	if c.json {
		show = func(t api.TraceIO) error { return display.JSON(c.out, t, "") }
	}
	err := c.client.TraceIO(ctx, q, show)
	if err != nil && (ctx.Err() != nil || errors.Is(err, context.Canceled)) {
		err = nil
	}
	if err != nil || c.json {
		return err
	}
	return view.Finish()
}
