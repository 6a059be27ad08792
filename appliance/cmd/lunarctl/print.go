package main

import (
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/profile"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
)

// printList prints values as a table, or as a JSON array that is never null.
func printList[T any](c *cli, values []T, header string, row func(*T) []string) error {
	if c.json {
		if values == nil {
			values = []T{}
		}
		return c.printJSON(values)
	}
	if step := emptyListHint(values); len(values) == 0 && step != "" && terminal.Is(c.out) {
		_, err := fmt.Fprintln(c.out, step)
		return err
	}
	return c.printTable(header, display.Rows(values, row))
}

func (c *cli) screen() display.Screen { return display.Screen{Out: c.out, Err: c.err} }

func (c *cli) printTable(header string, rows [][]string) error { return c.screen().Table(header, rows) }

// Short names for the cells of nearly every table.
var (
	timeCell   = display.TimeCell
	sizeCell   = display.SizeCell
	yesOrEmpty = display.YesOrEmpty
	plural     = words.Count
)

// emptyListHint returns what a terminal shows in the place of a bare header, or "".
func emptyListHint(values any) string {
	switch values.(type) {
	case []api.Volume:
		return "There is no volume yet. Create one: lunarctl volume add /dev/disk/by-id/DISK --name Volume1 " +
			"--format xfs"
	case []api.Image:
		return "There is no image yet. Create one: lunarctl image create Volume1/vm1.img --size 100GiB"
	case []api.Snapshot:
		return "There is no snapshot yet. Take one: lunarctl snapshot create Volume1/vm1.img --name monday"
	case []api.Schedule:
		return "There is no schedule yet. Create one: lunarctl schedule create daily snapshot Volume1 --when " +
			"daily --keep 7"
	case []api.Replica:
		return "There is no replica yet. Create one: lunarctl replica create --help"
	case []targetRow:
		return "There is no target yet. Create one: lunarctl target create iqn.2026-01.example:vms --allow INITIATOR-IQN"
	case []api.BackupDestination:
		return "No named destinations yet. Add one: lunarctl backup destination add --help"
	case []api.AlertChannel:
		return "No alert channel is configured yet. Add a channel: lunarctl alert add --help"
	case []api.WebUser:
		return "There is no console user yet. Add a user: lunarctl web user add NAME --role admin"
	case []api.Site:
		return "There is no other site yet. Pair one: lunarctl site token --help"
	case []api.Session:
		return "No host is logged in."
	case []api.Job:
		return "There is no job."
	case []api.Backup:
		return "No backup is running."
	case []api.LUN:
		return "It has no LUN yet. Map one: lunarctl target map IQN Volume1/vm1.img"
	case []api.AccessToken:
		return "There is no token yet. Create one: lunarctl token create NAME --role viewer"
	case []profile.Profile:
		return "There is no profile yet. Create one: lunarctl profile set --help"
	}
	return ""
}

// printOne prints a value as JSON, or as a line for people in which the arguments are escaped.
func (c *cli) printOne(value any, format string, args ...any) error {
	if c.json {
		return c.printJSON(value)
	}
	_, err := display.Fprintf(c.out, format+"\n", args...)
	return err
}

// printDone confirms a call that returns no value.
func (c *cli) printDone(format string, args ...any) error {
	return c.printOne(struct {
		OK      bool   `json:"ok"`
		Message string `json:"message"`
	}{true, fmt.Sprintf(format, args...)}, format, args...)
}

func (c *cli) printJSON(value any) error { return display.JSON(c.out, value, "  ") }

func (c *cli) printFields(pairs ...string) error { return c.screen().Fields(pairs...) }

func yesOrNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// notice prints a message to standard error.
func (c *cli) notice(format string, args ...any) {
	_, _ = display.Fprintf(c.err, "lunarctl: "+format+"\n", args...)
}

// onStderr returns a copy of c that prints results to standard error, for commands whose standard
// output carries data.
func (c *cli) onStderr() *cli {
	messages := *c
	messages.out = c.err
	return &messages
}
