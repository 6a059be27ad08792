package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/values"
)

// historyCommands implements `lunarctl history`.
type historyCommands struct{ *cli }

func (c historyCommands) command() *cobra.Command {
	capacity := &cobra.Command{
		Use: "capacity [VOLUME]", Short: "Show when the volumes will be full, or the hourly usage of one volume",
		Long: "Show when the volumes will be full, or the hourly usage of one volume.\n\n" +
			"The forecast uses the median daily growth of the last week, and needs three days of history.",
		Args: cobra.MaximumNArgs(1), DisableFlagsInUseLine: true, RunE: c.withClient(c.capacity),
		Example:           "lunarctl history capacity",
		ValidArgsFunction: c.completeArguments(c.volumeNames),
	}
	return noun("history", "IOPS, throughput, latency and capacity of the last 30 days",
		c.ioCommand(api.HistoryImage, "VOLUME/PATH", c.imageNames,
			"lunarctl history image --since 9h --until 7h\nlunarctl history image Volume1/vm1.img"),
		c.ioCommand(api.HistoryVolume, "VOLUME", c.volumeNames, "lunarctl history volume --since 30d"),
		c.ioCommand(api.HistoryHost, "NAME|INITIATOR", c.hostNames, "lunarctl history host --by iops"),
		capacity)
}

func (c historyCommands) ioCommand(
	kind api.HistoryKind, argument string, names candidateFunc, example string,
) *cobra.Command {
	q := api.IOHistoryQuery{Kind: kind}
	var since, until string
	cmd := &cobra.Command{
		Use: fmt.Sprintf("%s [%s]", kind, argument), Args: cobra.MaximumNArgs(1),
		Short:   fmt.Sprintf("List the busiest %ss of a period, or show one %[1]s over time", kind),
		Example: example, ValidArgsFunction: c.completeArguments(names),
		RunE: c.withClient(func(ctx context.Context, args []string) error {
			q.Name = strings.Join(args, "")
			if err := setPeriod(&q, since, until); err != nil {
				return err
			}
			return c.io(ctx, q)
		}),
	}
	cmd.Long = cmd.Short + ".\n\n" +
		"The numbers cover iSCSI reads and writes on all nodes. PEAK is the mean latency of the worst minute.\n" +
		"SHARE is the part of the time that all I/O took, and the default order.\n" +
		"Steps are 1 minute for the last 3 hours, 5 minutes for the last 48 hours, and otherwise 1 hour."
	f := cmd.Flags()
	f.StringVar(&since, "since", "24h", `start of the period: 8h, 30d, today or "2026-01-31 14:00"`)
	f.StringVar(&until, "until", "", "end of the period, in the same form (default: now)")
	f.StringVar((*string)(&q.Order), "by", "", "sort by iops, bandwidth or latency")
	f.IntVar(&q.Limit, "limit", api.DefaultTopLimit, "maximum length of the list")
	c.completeFlag(cmd, "since", noWords)
	c.completeFlag(cmd, "by", topOrders)
	return cmd
}

func setPeriod(q *api.IOHistoryQuery, since, until string) error {
	now := time.Now()
	from, err := parseSince(since, now)
	if err != nil {
		return err
	}
	q.Span = now.Sub(from)
	if until != "" {
		if q.Until, err = values.ParsePast(until, now); err != nil {
			return usagef("--until: %v", err)
		}
		q.Span = q.Until.Sub(from)
	}
	if q.Span <= 0 {
		return usagef("--since must be earlier than the end of the period")
	}
	return nil
}

func (c historyCommands) io(ctx context.Context, q api.IOHistoryQuery) error {
	h, err := c.client.IOHistory(ctx, q)
	if err != nil || c.json {
		return firstError(err, func() error { return c.printJSON(h) })
	}
	for _, note := range h.Notes {
		c.notice("%s", note)
	}
	if len(h.Silent) > 0 {
		c.notice("the I/O through %s is missing: down or unreachable", strings.Join(h.Silent, ", "))
	}
	const columns = " READ-IOPS WRITE-IOPS READ WRITE LATENCY PEAK"
	var hitsColumn string
	if q.Kind == api.HistoryVolume {
		hitsColumn = " CACHED-IOPS"
	}
	withHits := func(row []string, m api.IOMeans) []string {
		if hitsColumn == "" {
			return row
		}
		return append(row, fmt.Sprintf("%.1f", m.CachedIOPS))
	}
	switch {
	case h.Active == 0:
		return c.printDone("no matching I/O was recorded in this period")
	case q.Name != "":
		return printList(c.cli, h.Samples, "TIME"+columns+hitsColumn,
			func(s *api.IOSample) []string { return withHits(meansRow(timeCell(s.Start), s.IOMeans), s.IOMeans) })
	}
	header := strings.ToUpper(string(q.Kind)) + columns + " SHARE" + hitsColumn
	return printList(c.cli, h.Objects, header, func(t *api.IOTotal) []string {
		name := t.Name
		if t.Host != "" {
			name = t.Host + " (" + t.Name + ")"
		}
		return withHits(append(meansRow(name, t.IOMeans), fmt.Sprintf("%.0f%%", 100*t.WaitShare)), t.IOMeans)
	})
}

func meansRow(first string, m api.IOMeans) []string {
	return []string{
		first, fmt.Sprintf("%.1f", m.ReadIOPS), fmt.Sprintf("%.1f", m.WriteIOPS),
		api.RoundSize(int64(m.ReadBytes)) + "/s", api.RoundSize(int64(m.WriteBytes)) + "/s",
		display.DurationCell(m.Latency), display.DurationCell(m.PeakLatency),
	}
}

func (c historyCommands) capacity(ctx context.Context, args []string) error {
	all, err := c.client.CapacityHistory(ctx, strings.Join(args, ""))
	if err != nil {
		return err
	}
	if len(args) == 1 && len(all) == 1 && !c.json {
		return printList(c.cli, all[0].Samples, "TIME USED SIZE", func(s *api.CapacitySample) []string {
			return []string{timeCell(s.Time), api.RoundSize(s.Used), api.RoundSize(s.Size)}
		})
	}
	return printList(c.cli, all, "VOLUME SIZE FREE FORECAST", func(h *api.CapacityHistory) []string {
		return []string{h.Volume, sizeCell(h.Size), sizeCell(h.Free), forecastCell(h)}
	})
}

func forecastCell(h *api.CapacityHistory) string {
	switch {
	case h.Size == 0:
		return "unavailable"
	case h.GrowthPerDay == nil:
		return "needs 3 days of history"
	case h.FullInDays == 0:
		return "not growing"
	}
	return fmt.Sprintf("full in %s, at %s a day", plural(int(h.FullInDays), "day"), api.RoundSize(*h.GrowthPerDay))
}
