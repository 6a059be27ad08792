package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/internal/values"
)

// eventQuery selects events of the log.
type eventQuery struct {
	volume   string
	severity api.Severity // the lowest; "": any
	since    time.Time
	last     int // maximum number of past events; 0: all
}

// severities lists the severities of events, from the lowest.
var severities = []string{string(api.SeverityInfo), string(api.SeverityWarning), string(api.SeverityError)}

// logCommands implements `lunarctl log`.
type logCommands struct{ *cli }

func (c logCommands) command() *cobra.Command {
	var follow, audit bool
	var since string
	var q eventQuery
	cmd := c.verb("log [--follow] [--volume V | --audit] [--severity S] [--since T] [-n N]",
		"Print the cluster's log of actions and events",
		"lunarctl log\n"+
			"lunarctl log --since 2h\n"+
			"lunarctl log -n 20 --follow --volume Volume1",
		nil, func(ctx context.Context, _ []string) (err error) {
			if q.since, err = parseSince(since, time.Now()); err != nil {
				return err
			}
			if q.last < 0 {
				return usagef("-n: %d is not a valid number of events", q.last)
			}
			if q.severity != "" && !slices.Contains(severities, string(q.severity)) {
				return usagef("--severity: use one of %s", strings.Join(severities, ", "))
			}
			if audit {
				return c.auditLog(ctx, q, follow)
			}
			return c.log(ctx, q, follow)
		})
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new events")
	cmd.Flags().StringVar(&q.volume, "volume", "", "only events of this volume")
	cmd.Flags().StringVar(&since, "since", "",
		"only events since this time: 2h, 3d, today, 2026-01-31 or \"2026-01-31 14:00\"")
	cmd.Flags().IntVarP(&q.last, "lines", "n", 0, "only the last N events")
	cmd.Flags().BoolVar(&audit, "audit", false, "the audit log instead: who called what, from where, with which result")
	cmd.Flags().StringVar((*string)(&q.severity), "severity", "", "only events at least this grave: warning or error")
	cmd.MarkFlagsMutuallyExclusive("audit", "volume")
	cmd.MarkFlagsMutuallyExclusive("audit", "severity")
	c.completeFlag(cmd, "severity", fixedWords(severities...))
	c.completeFlag(cmd, "since", fixedWords("10m", "1h", "24h"))
	return cmd
}

func (c logCommands) log(ctx context.Context, q eventQuery, follow bool) error {
	read := func(follow bool, fn func(api.Event) error) error {
		return c.client.Log(ctx, q.volume, follow, func(e api.Event) error {
			if q.severity != "" && e.Severity == "" { // Until 0.10: 0.8 sends no severity.
				return api.Errorf(api.Refused, "the node's release does not support --severity").WithHint("upgrade it")
			}
			if slices.Index(severities, string(e.Severity)) < slices.Index(severities, string(q.severity)) {
				return nil
			}
			return fn(e)
		})
	}
	return printLog(q, follow, read, func(e api.Event) time.Time { return e.Time }, c.printEvent)
}

// auditLog is `lunarctl log --audit`.
func (c logCommands) auditLog(ctx context.Context, q eventQuery, follow bool) error {
	read := func(follow bool, fn func(api.AuditEntry) error) error { return c.client.AuditLog(ctx, follow, fn) }
	return printLog(q, follow, read, func(e api.AuditEntry) time.Time { return e.Time }, func(e api.AuditEntry) error {
		if c.json {
			return display.JSON(c.out, e, "")
		}
		_, err := display.Fprintf(c.out, "%s %s %s (%s): %s: %s\n", timeCell(e.Time), e.Node, cmp.Or(e.By, "unknown"),
			strings.TrimSpace(e.Via+" "+e.From), strings.TrimSpace(e.Call+" "+e.Detail), e.Result)
		return err
	})
}

// printLog prints past events, and with follow new ones. It reads all past events before printing,
// because only then are the last N known.
func printLog[E any](q eventQuery, follow bool, read func(bool, func(E) error) error, timeOf func(E) time.Time, show func(E) error) error {
	var past []E
	seen := map[string]bool{} // timestamps cannot mark a position: the nodes' clocks differ
	err := read(false, func(e E) error {
		seen[fmt.Sprint(e)] = true
		if timeOf(e).Before(q.since) {
			return nil
		}
		past = append(past, e)
		if q.last > 0 && len(past) > q.last {
			past = slices.Delete(past, 0, 1)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, e := range past {
		if err := show(e); err != nil {
			return err
		}
	}
	if !follow {
		return nil
	}
	return read(true, func(e E) error {
		if seen[fmt.Sprint(e)] {
			return nil
		}
		return show(e)
	})
}

// parseSince parses an absolute time or an age.
func parseSince(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	since, err := values.ParsePast(text, now)
	if err != nil {
		return since, usagef("--since: %v", err)
	}
	return since, nil
}

func (c logCommands) printEvent(e api.Event) error {
	if c.json {
		return display.JSON(c.out, e, "")
	}
	epoch := ""
	if e.Epoch > 0 && !strings.Contains(e.Text, "epoch") {
		epoch = fmt.Sprintf(" (epoch %d)", e.Epoch)
	}
	by := ""
	if e.By != "" {
		by = ", by " + e.By
	}
	_, err := display.Fprintf(c.out, "%s %s %s: %s%s%s\n", timeCell(e.Time), e.Node, e.Kind, e.Text, epoch, by)
	return err
}
