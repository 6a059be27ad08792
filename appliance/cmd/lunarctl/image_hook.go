package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

func (c imageCommands) hookCommand() *cobra.Command {
	var h api.Hook
	var limit time.Duration
	var remove, test bool
	cmd := c.verb("hook VOLUME/PATH [--before COMMAND] [--after COMMAND] [--agent SOCKET] [--node N] [--limit D] | --test | --clear",
		"Show, set, test or clear an image's snapshot hook",
		"lunarctl image hook Volume1/vm1.img --agent /run/qga-vm1.sock\n"+
			"lunarctl image hook Volume1/db.img --before 'systemctl stop db' --after 'systemctl start db'\n"+
			"lunarctl image hook Volume1/db.img --test",
		takes(c.imageNames), nil)
	cmd.RunE = c.withClient(func(ctx context.Context, args []string) error {
		h.Image, h.LimitNS = args[0], int64(limit)
		sets := h.Before+h.After+h.Agent != ""
		switch {
		case remove && cmd.Flags().NFlag() > countSetFlags(cmd, "clear", "json", "socket"):
			return usagef("--clear cannot be combined with other flags")
		case test && cmd.Flags().NFlag() > countSetFlags(cmd, "test", "json", "socket"):
			return usagef("--test cannot be combined with other flags: set the hook first")
		case test:
			return c.testHook(ctx, args[0])
		case remove:
			err := c.client.ClearHook(ctx, args[0])
			if api.CodeOf(err) == api.NotFound {
				_, err = c.client.Image(ctx, args[0])
			}
			return firstError(err, func() error { return c.printDone("%s no longer has a hook", args[0]) })
		case !sets && (h.Node != "" || limit != 0):
			return usagef("--node and --limit require --before, --after or --agent")
		case h.Agent != "" && h.Before+h.After != "":
			return usagef("use commands or --agent, not both")
		case sets:
			return c.showHook(c.client.SetHook(ctx, h))
		}
		return c.showOptionalHook(ctx, args[0])
	})
	cmd.Long = "Show, set or clear an image's hook: commands that run before and after each snapshot of " +
		"the image,\nor a QEMU guest agent that freezes and thaws the guest's file systems. A hook " +
		"makes the snapshot\napplication-consistent instead of crash-consistent.\n\nThe after command runs " +
		"even if the before command or the snapshot failed or timed out. If lunard was\nkilled in between, " +
		"another process runs it immediately, or it runs at the next start. It may run\ntwice. If the before " +
		"step fails, no snapshot is taken. Commands receive LUNAR_VOLUME, LUNAR_IMAGE,\nLUNAR_SNAPSHOT, " +
		"LUNAR_PHASE (before, after) and LUNAR_RESULT (taken, failed, unknown)."
	f := cmd.Flags()
	f.StringVar(&h.Before, "before", "", "command line for /bin/sh")
	f.StringVar(&h.After, "after", "", "command line for /bin/sh")
	f.StringVar(&h.Agent, "agent", "", "unix socket of a QEMU guest agent, on the node")
	f.StringVar(&h.Node, "node", "", "node that runs the hook (default: the node that receives the request)")
	f.DurationVar(&limit, "limit", 0, "timeout for each phase: before, taking the snapshot, and after (default 15s)")
	f.BoolVar(&test, "test", false, "run the hook without a snapshot, and show its output; this pauses the application")
	f.BoolVar(&remove, "clear", false, "remove the hook")
	return cmd
}

// countSetFlags returns how many of the named flags were given.
func countSetFlags(cmd *cobra.Command, names ...string) (n int) {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			n++
		}
	}
	return n
}

// showOptionalHook prints an image's hook. An image without one is not an error.
func (c imageCommands) showOptionalHook(ctx context.Context, image string) error {
	h, err := c.client.Hook(ctx, image)
	if api.CodeOf(err) == api.NotFound {
		if _, imageErr := c.client.Image(ctx, image); imageErr == nil {
			return c.printOne(api.Hook{Image: image}, "%s has no hook", image)
		}
	}
	return c.showHook(h, err)
}

func (c imageCommands) showHook(h api.Hook, err error) error {
	if err != nil {
		return err
	}
	if c.json {
		return c.printJSON(h)
	}
	return c.printFields("Image", h.Image, "Node", h.Node, "Before", h.Before, "After", h.After, "Guest agent", h.Agent, "Limit", time.Duration(h.LimitNS).String())
}
