package main

import (
	"context"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
)

func (c webCommands) setupCommand() *cobra.Command {
	set := func(on bool) func(context.Context, []string) error {
		return func(ctx context.Context, _ []string) error {
			if err := c.client.SetBrowserSetup(ctx, api.BrowserSetup{On: on}); err != nil {
				return err
			}
			return c.setupStatus(ctx, nil)
		}
	}
	return noun("setup", "Whether console administrators can create or join a cluster and admit nodes",
		c.verb("on", "Make console administrators as powerful as root for a day",
			"lunarctl web setup on", nil, set(true)),
		c.verb("off", "Allow only root to admit nodes, and revoke the console's join codes",
			"lunarctl web setup off", nil, set(false)),
		c.verb("status", "Show whether browser setup is on", "lunarctl web setup status", nil, c.setupStatus))
}

func (c webCommands) setupStatus(ctx context.Context, _ []string) error {
	s, err := c.client.BrowserSetup(ctx)
	switch {
	case err != nil:
		return err
	case s.On && !s.Expires.IsZero():
		return c.printOne(s, "browser setup is on: console administrators can admit nodes until %s",
			display.TimeCell(s.Expires))
	case s.On:
		return c.printOne(s, "browser setup is on: console administrators can admit nodes")
	}
	return c.printOne(s, "browser setup is off: only root can admit nodes")
}

func (c webCommands) oneTimePasswordCommand() *cobra.Command {
	return c.verb("one-time-password", "Issue a password that creates or resets one administrator within an hour",
		"lunarctl web one-time-password", nil, func(ctx context.Context, _ []string) error {
			p, err := c.client.IssueOneTimePassword(ctx)
			if err != nil {
				return err
			}
			return c.printOne(p, "%s", p.Password)
		})
}
