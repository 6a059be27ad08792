package main

import (
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
)

// maxAnswer bounds the bytes read for a yes or no.
const maxAnswer = 64

func (c volumeCommands) approveCommand() *cobra.Command {
	var r api.ApproveSetup
	var yes bool
	cmd := c.verb("approve VOLUME [--yes] [--node NODE] [--force] [--discard]",
		"Review and approve the hooks, schedules and tokens that came with a volume",
		"lunarctl volume approve Volume1", takes(c.volumeNames), func(ctx context.Context, args []string) error {
			w, err := c.client.WaitingSetup(ctx, args[0])
			if err != nil || w.Digest == "" {
				return firstError(err, func() error {
					return c.printOne(w, "nothing awaits approval for volume %s",
						args[0])
				})
			}
			if c.json {
				err = c.printJSON(w)
			} else {
				err = display.Waiting(c.out, &w)
			}
			verb := map[bool]string{false: "Approve", true: "Discard"}[r.Discard]
			if err == nil && !yes && !c.agrees(verb+" these?") {
				return api.Errorf(api.Refused, "the items still await approval").
					WithHint("--yes skips the confirmation")
			}
			return firstError(err, func() error { return c.approve(ctx, &w, r) })
		})
	cmd.Long = `Hooks and schedules that come from a backup, or with a volume of another cluster, are disabled until
you approve them: a hook is a command that runs as root, and a schedule deletes old copies. Tokens
on a volume's disk also require approval. This command lists them and asks for confirmation.`
	fl := cmd.Flags()
	fl.BoolVar(&yes, "yes", false, "do not ask for confirmation")
	fl.StringVar(&r.Node, "node", "", "node to use instead of nodes that are not in this cluster")
	fl.BoolVar(&r.Force, "force", false, "accept a schedule whose destination fails, or whose hook cannot be set")
	fl.BoolVar(&r.Discard, "discard", false, "discard them instead")
	return cmd
}

// agrees asks a question. Without a terminal the answer is no.
func (c *cli) agrees(question string) bool {
	if !terminal.Is(c.in) {
		return false
	}
	_, _ = display.Fprintf(c.err, "%s [y/N] ", question)
	line, _ := terminal.ReadLine(io.LimitReader(c.in, maxAnswer))
	answer := strings.ToLower(strings.TrimSpace(string(line)))
	return answer == "y" || answer == "yes"
}

// approve approves or discards exactly what was shown.
func (c *cli) approve(ctx context.Context, shown *api.WaitingSetup, r api.ApproveSetup) error {
	r.Digest = shown.Digest
	if err := c.client.ApproveSetup(ctx, shown.Volume, r); err != nil || c.json {
		return err
	}
	what := plural(len(shown.Hooks), "hook") + " and " + plural(len(shown.Schedules), "schedule")
	if len(shown.Tokens) > 0 {
		what = plural(len(shown.Tokens), "token") + ", " + what
	}
	return c.printDone("%s of volume %s are %s", what, shown.Volume,
		map[bool]string{false: "approved", true: "discarded"}[r.Discard])
}
