package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

const (
	updatePoll = time.Second
	// updateSilenceLimit is how long --wait tolerates a node that does not answer. That node reboots too.
	updateSilenceLimit = time.Hour
)

// updateCommands implements `lunarctl update`.
type updateCommands struct{ *cli }

func (c updateCommands) command() *cobra.Command {
	var o api.UpdateOptions
	start := c.waitingVerb("start FILE|URL|- [--force] [--allow-unsigned]", "Update all nodes, one at a time",
		"lunarctl update start lunar-VERSION.lunar --wait", takes(fileNames),
		func(ctx context.Context, args []string) (api.ClusterUpdate, error) { return c.start(ctx, args[0], o) })
	start.Flags().BoolVar(&o.Force, "force", false, "reboot nodes even if that causes an outage")
	start.Flags().BoolVar(&o.AllowUnsigned, "allow-unsigned", false,
		"let nodes without a trusted key accept the bundle; only for root on a node")
	return noun("update", "Rolling updates of a cluster of appliances", start,
		c.waitingVerb("status", "Show the progress of the latest update",
			"lunarctl update status", nil,
			func(ctx context.Context, _ []string) (api.ClusterUpdate, error) { return c.client.ClusterUpdate(ctx) }),
		c.verb("cancel", "Cancel the update; a reboot in progress continues", "lunarctl update cancel", nil, c.cancel),
		c.waitingVerb("resume", "Continue an update that has stopped or was canceled",
			"lunarctl update resume --wait", nil,
			func(ctx context.Context, _ []string) (api.ClusterUpdate, error) { return c.client.ResumeUpdate(ctx) }))
}

// waitingVerb returns a command that prints an update: at once, or with --wait at its end.
func (c updateCommands) waitingVerb(
	use, short, example string, args []candidateFunc,
	run func(context.Context, []string) (api.ClusterUpdate, error),
) *cobra.Command {
	var wait bool
	cmd := c.verb(use+" [--wait]", short, example, args,
		func(ctx context.Context, args []string) error {
			u, err := run(ctx, args)
			if err == nil && wait {
				u, err = c.await(ctx, u)
			}
			if err != nil {
				return err
			}
			if err := c.show(&u); err != nil || !wait || u.State == api.UpdateFinished || u.State == api.UpdateNone {
				return err
			}
			return api.Errorf(api.Failed, "the update is %s", u.State).WithHint("`lunarctl update resume` continues it")
		})
	cmd.Flags().BoolVar(&wait, "wait", false, "follow the update to its end, and fail unless it finishes")
	return cmd
}

// start makes a dry run first, because a refusal during a large upload may be lost with the connection.
func (c updateCommands) start(ctx context.Context, name string, o api.UpdateOptions) (none api.ClusterUpdate, _ error) {
	bundle, err := systemCommands(c).updateSource(name).Open(ctx)
	if err != nil {
		return none, err
	}
	defer func() { _ = bundle.Close() }()
	head, err := io.ReadAll(io.LimitReader(bundle, api.UpdateHeadSize))
	if err != nil {
		return none, err
	}
	dryRun := o
	dryRun.DryRun = true
	planned, err := c.client.StartUpdate(ctx, dryRun, bytes.NewReader(head))
	if err != nil {
		return none, err
	}
	if planned.Reason != "" {
		c.notice("%s", planned.Reason)
	}
	return c.client.StartUpdate(ctx, o, io.MultiReader(bytes.NewReader(head), bundle))
}

func (c updateCommands) cancel(ctx context.Context, _ []string) error {
	u, err := c.client.CancelUpdate(ctx)
	if err != nil {
		return err
	}
	return c.show(&u)
}

func (c updateCommands) await(ctx context.Context, u api.ClusterUpdate) (api.ClusterUpdate, error) {
	for answered := time.Now(); u.State == api.UpdateRunning; {
		if err := clock.Sleep(ctx, updatePoll); err != nil {
			return u, err
		}
		next, err := c.client.ClusterUpdate(ctx)
		switch {
		case err == nil && next.ID != u.ID:
			return u, api.Errorf(api.Failed, "another update has replaced the update to %s", u.Version)
		case err == nil:
			c.showProgress(&u, &next)
			u = next
			answered = time.Now()
		case api.CodeOf(err) == api.Unauthorized || time.Since(answered) > updateSilenceLimit:
			return u, err
		}
	}
	return u, nil
}

func (c updateCommands) showProgress(old, now *api.ClusterUpdate) {
	if c.json {
		return
	}
	for i, n := range now.Nodes {
		if i >= len(old.Nodes) || n != old.Nodes[i] {
			c.notice("%s: %s", n.Node, n.Step)
		}
	}
	if now.State == api.UpdateRunning && now.Reason != "" && now.Reason != old.Reason {
		c.notice("waiting: %s", now.Reason)
	}
}

func (c updateCommands) show(u *api.ClusterUpdate) error {
	if c.json || u.State == api.UpdateNone {
		return c.printOne(u, "No rolling update has been started.")
	}
	err := c.printFields("Version", u.Version, "State", string(u.State), "Reason", u.Reason,
		"Started", timeCell(u.Started))
	if err != nil {
		return err
	}
	_, _ = fmt.Fprintln(c.out)
	return printList(c.cli, u.Nodes, "NODE FROM STEP", func(n *api.NodeUpdate) []string {
		return []string{n.Node, n.From, n.Step}
	})
}
