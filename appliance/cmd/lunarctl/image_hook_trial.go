package main

import (
	"context"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

// testHook runs an image's hook and prints the result of each step.
func (c imageCommands) testHook(ctx context.Context, image string) error {
	t, err := c.client.TestHook(ctx, image)
	if err != nil {
		return err
	}
	if c.json {
		err = c.printJSON(t)
	} else {
		c.printHookSteps(t.Steps)
	}
	if slices.ContainsFunc(t.Steps, func(s api.HookStep) bool { return s.Failure != "" }) {
		return api.Errorf(api.Failed, "the hook of %s has failed on node %s", t.Image, t.Node)
	}
	if !c.json {
		_, _ = display.Fprintf(c.out, "The hook of %s works on node %s. No snapshot was taken.\n", t.Image, t.Node)
	}
	return err
}

func (c imageCommands) printHookSteps(steps []api.HookStep) {
	for _, s := range steps {
		switch {
		case s.Failure != "":
			_, _ = display.Fprintf(c.out, "%s: failed: %s\n", s.Phase, s.Failure)
		case s.ExitStatus != nil:
			_, _ = display.Fprintf(c.out, "%s: exit status %d\n", s.Phase, *s.ExitStatus)
		case s.Phase == "before":
			_, _ = display.Fprintf(c.out, "%s: froze %s\n", s.Phase, plural(s.FileSystems, "file system"))
		default:
			_, _ = display.Fprintf(c.out, "%s: thawed %s\n", s.Phase, plural(s.FileSystems, "file system"))
		}
		c.printCommandOutput(s.Output)
	}
}

// printCommandOutput prints the output of a hook or a fence agent, indented.
func (c *cli) printCommandOutput(output string) {
	for line := range strings.Lines(output) {
		_, _ = display.Fprintf(c.out, "  %s\n", strings.TrimRight(line, "\r\n"))
	}
}
