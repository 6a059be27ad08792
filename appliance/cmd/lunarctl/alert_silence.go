package main

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
)

func (c alertCommands) acknowledgeCommand() *cobra.Command {
	var comment string
	cmd := c.verb("acknowledge KEY", "Mark a problem as seen until it ends or changes severity",
		"lunarctl alert acknowledge volume/Volume1/space --comment ticket-4711", takes(c.problemKeys),
		func(ctx context.Context, args []string) error {
			return c.silence(ctx, api.SilenceAlert{Problem: args[0], Comment: comment})
		})
	cmd.Flags().StringVar(&comment, "comment", "", "a note for other administrators")
	return cmd
}

func (c alertCommands) muteCommand() *cobra.Command {
	var r api.SilenceAlert
	cmd := c.verb("mute KEY|KIND [--for DURATION]", "Send no alerts for a problem or a kind of problem for a time",
		"lunarctl alert mute host-paths --for 4h", takes(c.problemKeys),
		func(ctx context.Context, args []string) error {
			if r.Duration <= 0 {
				return usagef("--for needs a positive duration, such as 4h")
			}
			r.Problem = args[0]
			return c.silence(ctx, r)
		})
	cmd.Long = cmd.Short + ".\n\n" +
		"The problem need not exist yet, and is reported if it outlasts the mute. The status and the metrics still\n" +
		"show it. The end of an alert that was already sent is reported, and so is an outage of the cluster database."
	cmd.Flags().DurationVar(&r.Duration, "for", time.Hour, "duration of the mute, at most 90 days")
	cmd.Flags().StringVar(&r.Comment, "comment", "", "a note for other administrators")
	return cmd
}

func (c alertCommands) silence(ctx context.Context, r api.SilenceAlert) error {
	s, err := c.client.SilenceAlert(ctx, r)
	return firstError(err, func() error { return c.printOne(s, "%s is %s", s.Problem, silenceState(s)) })
}

func silenceState(s api.Silence) string {
	switch {
	case s.Problem == "":
		return ""
	case s.Until.IsZero():
		return "acknowledged"
	}
	return "muted until " + timeCell(s.Until)
}

func (c alertCommands) unmute(ctx context.Context, args []string) error {
	err := c.client.RemoveSilence(ctx, args[0])
	if api.CodeOf(err) == api.NotFound {
		return c.printDone("%s is neither acknowledged nor muted: nothing to do", args[0])
	}
	return firstError(err, func() error { return c.printDone("alerts for %s are sent again", args[0]) })
}

func (c alertCommands) silences(ctx context.Context, _ []string) error {
	all, err := c.client.Silences(ctx)
	if err != nil {
		return err
	}
	return printList(c.cli, all, "PROBLEM STATE BY COMMENT",
		func(s *api.Silence) []string { return []string{s.Problem, silenceState(*s), s.By, s.Comment} })
}

func (c alertCommands) problems(ctx context.Context, _ []string) error {
	s, err := c.client.Status(ctx)
	if err != nil {
		return err
	}
	alerts := slices.DeleteFunc(s.Problems, func(p api.Problem) bool { return p.Health == api.HealthNotice })
	return printList(c.cli, alerts, "KEY KIND HEALTH SILENCE TEXT", func(p *api.Problem) []string {
		return []string{p.Key, p.Kind, string(p.Health), silenceState(s.Silenced[p.Key]), p.Text}
	})
}

func (c *cli) problemKeys(ctx context.Context, _ []string) ([]string, error) {
	s, err := c.client.Status(ctx)
	return namesOf(s.Problems, err)(func(p *api.Problem) string { return p.Key })
}

func (c *cli) silencedProblems(ctx context.Context, _ []string) ([]string, error) {
	return namesOf(c.client.Silences(ctx))(func(s *api.Silence) string { return s.Problem })
}
