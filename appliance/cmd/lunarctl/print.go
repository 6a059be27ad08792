package main

import (
	"encoding/json"
	"fmt"
	"text/tabwriter"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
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
)

// emptyListHint returns how to create a list's first entry, or "" if users do not create them.
func emptyListHint(values any) string {
	switch values.(type) {
	case []api.Volume:
		return "There is no volume yet. Make one: lunarctl volume add /dev/disk/by-id/DISK --name Volume1 --format xfs"
	case []api.Image:
		return "There is no image yet. Make one: lunarctl image create Volume1/vm1.img --size 100GiB"
	case []api.Snapshot:
		return "There is no snapshot yet. Take one: lunarctl snapshot create Volume1/vm1.img --name monday"
	case []api.Schedule:
		return "There is no schedule yet. Make one: lunarctl schedule create daily snapshot Volume1 --when daily --keep 7"
	case []targetRow:
		return "There is no target yet. Make one: lunarctl target create iqn.2026-01.example:vms"
	case []api.AlertChannel:
		return "Nobody is told about problems yet. Add a channel: lunarctl alert add --help"
	case []api.WebUser:
		return "Nobody may sign in yet. Add a user: lunarctl web user add NAME --role admin"
	}
	return ""
}

// printOne prints a value as JSON, or as a line for people.
func (c *cli) printOne(value any, format string, args ...any) error {
	if c.json {
		return c.printJSON(value)
	}
	_, err := fmt.Fprintf(c.out, format+"\n", args...)
	return err
}

// printDone confirms a call that returns no value.
func (c *cli) printDone(format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	return c.printOne(struct {
		OK      bool   `json:"ok"`
		Message string `json:"message"`
	}{true, text}, "%s", text)
}

func (c *cli) printJSON(value any) error {
	e := json.NewEncoder(c.out)
	e.SetIndent("", "  ")
	return e.Encode(value)
}

// printFields prints aligned "Key: value" lines and leaves out empty values.
func (c *cli) printFields(pairs ...string) error {
	w := tabwriter.NewWriter(c.out, 0, 0, 2, ' ', 0)
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			_, _ = fmt.Fprintf(w, "%s:\t%s\n", pairs[i], pairs[i+1])
		}
	}
	return w.Flush()
}

func yesOrNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// notice prints a message to standard error.
func (c *cli) notice(format string, args ...any) {
	_, _ = fmt.Fprintf(c.err, "lunarctl: "+format+"\n", args...)
}

func plural(n int, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprint(n, " ", what)
}

// onStderr returns a copy of c that prints results to standard error, for commands whose standard
// output carries data.
func (c *cli) onStderr() *cli {
	messages := *c
	messages.out = c.err
	return &messages
}
