package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/terminal"
	"lunar/appliance/internal/words"
)

// moveRun is one run of `image move` or `volume drain`, with the flags that they share.
type moveRun struct {
	*cli
	options        api.MoveOptions
	noWait, cancel bool
}

func (c *moveRun) addFlags(f *pflag.FlagSet, cancelUsage string) {
	addBandwidthFlag(f, &c.options.Bandwidth, "that a move copies")
	f.BoolVar(&c.options.DryRun, "dry-run", false, "only show what would happen")
	f.BoolVar(&c.options.Force, "force", false, "even if an image loses a schedule, a replica or a token")
	f.BoolVar(&c.options.Kubernetes, "kubernetes", false,
		"the image has a Kubernetes handle that you wrote yourself; no effect on a drain")
	f.BoolVar(&c.noWait, "no-wait", false, "return without waiting")
	f.BoolVar(&c.cancel, "cancel", false, cancelUsage)
}

// refuseBeside refuses the other flags if one is given.
func refuseBeside(f *pflag.FlagSet, flag string, others ...string) error {
	if i := slices.IndexFunc(others, f.Changed); i >= 0 && f.Changed(flag) {
		return usagef("--%s cannot be combined with --%s", others[i], flag)
	}
	return nil
}

func (c imageCommands) moveCommand() *cobra.Command {
	run := &moveRun{cli: c.cli}
	var watch, forget bool
	var cmd *cobra.Command
	cmd = c.verb("move VOLUME/PATH [VOLUME[/PATH]] [--dry-run] [--bandwidth B] [--no-wait] [--watch] [--cancel]",
		"Move an image to another volume while hosts use it",
		"lunarctl image move Volume1/vm1.img Volume2/ --dry-run\n"+
			"lunarctl image move Volume1/vm1.img Volume2/vms/ --bandwidth 100MiB\n"+
			"lunarctl image move Volume1/vm1.img --cancel",
		takes(c.imageNames, c.volumePrefixes), func(ctx context.Context, args []string) error {
			f := cmd.Flags()
			if err := cmp.Or(refuseBeside(f, "cancel", "watch", "dry-run", "bandwidth"),
				refuseBeside(f, "forget", "cancel", "watch", "dry-run", "bandwidth"),
				refuseBeside(f, "watch", "dry-run", "bandwidth", "force", "no-wait")); err != nil {
				return err
			}
			switch {
			case (watch || forget || run.cancel) != (len(args) == 1):
				return usagef("specify exactly one of a destination, --watch or --cancel")
			case forget:
				return run.forgetNames(ctx, args[0])
			case watch:
				return run.watchMove(ctx, args[0])
			case run.cancel:
				return run.cancelMove(ctx, args[0])
			}
			return run.move(ctx, args[0], args[1])
		})
	cmd.Args = cobra.RangeArgs(1, 2)
	cmd.Long = `Move an image and its snapshots to another volume. Hosts continue to use it, and see the same disk.
With the destination VOLUME or VOLUME/ it keeps its path, and with VOLUME/FOLDER/ its name. The move
continues if this command exits.`
	run.addFlags(cmd.Flags(), "cancel the image's move, or abandon a failed move")
	cmd.Flags().BoolVar(&watch, "watch", false, "follow the image's move until it ends")
	cmd.Flags().BoolVar(&forget, "forget", false,
		"stop forwarding a moved Kubernetes volume's handle to its new location")
	return cmd
}

func (c *moveRun) forgetNames(ctx context.Context, image string) error {
	if err := c.client.DeleteForward(ctx, image, c.options.Force); err != nil {
		return err
	}
	return c.printOne(map[string]bool{"ok": true}, "the handle %s is no longer forwarded", image)
}

func (c *moveRun) move(ctx context.Context, image, to string) error {
	plan, err := c.client.MoveImage(ctx, api.MoveImage{Image: image, To: to, MoveOptions: c.options})
	if ctx.Err() != nil && err != nil && !c.options.DryRun {
		return api.Errorf(api.Failed, "interrupted; the move may have begun").WithHint("see: lunarctl image moves")
	}
	if err != nil {
		return err
	}
	if !c.json {
		c.printPlan(&plan)
	}
	switch {
	case c.options.DryRun:
		return c.concludeDryRun(&plan)
	case c.noWait:
		return c.printOne(plan, "the move is queued; follow it: lunarctl image move %s --watch",
			terminal.ShellWord(plan.From))
	}
	return c.conclude(ctx, plan.Move, &plan)
}

func (c *moveRun) concludeDryRun(plan *api.MovePlan) error {
	if !plan.Blocked(c.options.Force) {
		return c.printOne(plan, "all checks passed; nothing was moved")
	}
	if c.json {
		if err := c.printJSON(plan); err != nil {
			return err
		}
	}
	refused := api.Errorf(api.Refused, "the move would be refused")
	if !plan.Blocked(true) {
		refused = refused.WithForceHint("--force accepts the losses")
	}
	return refused
}

// conclude updates m until it has ended, and prints result if it is done.
func (c *moveRun) conclude(ctx context.Context, m *api.ImageMove, result any) error {
	if err := c.follow(ctx, m); err != nil {
		return err
	}
	if err := moveFailure(m); err != nil {
		return err
	}
	c.warn(m)
	return c.printOne(result, "%s", movedLine(m))
}

func (c *moveRun) warn(m *api.ImageMove) {
	for _, text := range m.Warnings {
		c.noticeUnlessJSON("%s: %s", m.To, text)
	}
}

// noticeUnlessJSON prints to standard error, unless that is for JSON.
func (c *moveRun) noticeUnlessJSON(format string, args ...any) {
	if !c.json {
		c.notice(format, args...)
	}
}

// moveFailure returns nil for a move that is done.
func moveFailure(m *api.ImageMove) error {
	switch m.State {
	case api.MoveDone:
		return nil
	case api.MoveCanceled:
		return api.Errorf(api.Canceled, "the move was canceled: %s remains in its original location", m.From)
	}
	failure := api.Errorf(api.Failed, "the move of %s has failed: %s", m.From, m.Failure)
	if m.Lost {
		return failure.WithHint("%s", staleSource(m))
	}
	return failure.WithHint("the image remains in its original location")
}

// staleSource warns of the old file of an image that its move has lost.
func staleSource(m *api.ImageMove) string {
	return m.From + ", if it still exists, lacks the data that hosts have written since the swap"
}

func movedLine(m *api.ImageMove) display.Text {
	line := display.Sprintf("%s is now %s: %s in %v, I/O held for %v", m.From, m.To, api.RoundSize(m.Done),
		m.Ended.Sub(m.Since).Round(100*time.Millisecond), holdCell(m.HoldNS))
	if m.LongestHoldNS > m.HoldNS {
		line += display.Sprintf(", and for %v in an earlier attempt", holdCell(m.LongestHoldNS))
	}
	return line
}

func holdCell(ns int64) string { return time.Duration(ns).Round(100 * time.Microsecond).String() }

// findMove returns the latest move from or to a name. One that has not ended comes first.
func (c *moveRun) findMove(ctx context.Context, image string) (*api.ImageMove, error) {
	if _, _, err := api.SplitImage(image); err != nil {
		return nil, err
	}
	all, err := c.client.ImageMoves(ctx, "")
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(m api.ImageMove) bool { return m.From != image && m.To != image })
	if len(all) == 0 {
		return nil, api.Errorf(api.NotFound, "there is no move of %s", image).
			WithHint("see: lunarctl image moves --all")
	}
	if i := slices.IndexFunc(all, func(m api.ImageMove) bool { return !m.State.Ended() }); i >= 0 {
		return &all[i], nil
	}
	return &all[len(all)-1], nil
}

func (c *moveRun) watchMove(ctx context.Context, image string) error {
	m, err := c.findMove(ctx, image)
	if err != nil {
		return err
	}
	return c.conclude(ctx, m, m)
}

func (c *moveRun) cancelMove(ctx context.Context, image string) error {
	m, err := c.findMove(ctx, image)
	if err != nil {
		return err
	}
	if *m, err = c.client.CancelImageMove(ctx, m.ID, c.options.Force); err != nil {
		return err
	}
	if c.noWait && !m.State.Ended() {
		return c.printOne(m, "the move of %s was asked to stop", m.From)
	}
	if err := c.follow(ctx, m); err != nil {
		return err
	}
	c.warn(m)
	switch {
	case m.State == api.MoveDone:
		return c.printOne(m, "%s", movedLine(m))
	case m.Lost:
		return c.printOne(m, "the move was abandoned: %s", staleSource(m))
	}
	return c.printOne(m, "the move is canceled: %s remains in its original location", m.From)
}

func (c *moveRun) printPlan(p *api.MovePlan) {
	with := ""
	if len(p.Snapshots) > 0 {
		with = " with " + words.Count(len(p.Snapshots), "snapshot")
	}
	if p.To == "" {
		_, _ = display.Fprintf(c.out, "%s%s\n", p.From, with)
	} else {
		_, _ = display.Fprintf(c.out, "%s to %s%s: about %s to copy, %s available\n", p.From, p.To, with,
			api.RoundSize(p.Bytes), api.RoundSize(p.Room))
	}
	for i := range p.Notes {
		c.printNote("  "+string(p.Notes[i].Effect), &p.Notes[i])
	}
}

func (c *moveRun) printNote(label string, n *api.MoveNote) {
	_, _ = display.Fprintf(c.out, "%s: %s\n", label, n.Text)
	if n.Hint != "" {
		_, _ = display.Fprintf(c.out, "    %s\n", n.Hint)
	}
}

func (c imageCommands) movesCommand() *cobra.Command {
	var all bool
	cmd := c.verb("moves [VOLUME[/PATH]] [--all]", "List image moves",
		"lunarctl image moves Volume1 --all", takes(c.volumeNames), func(ctx context.Context, args []string) error {
			moves, err := listInScope(ctx, c.cli, args, c.client.ImageMoves, listScope.hasMove)
			if err != nil {
				return err
			}
			moves = slices.DeleteFunc(append([]api.ImageMove{}, moves...), func(m api.ImageMove) bool {
				return !all && m.State.Ended() && (m.State != api.MoveFailed || m.Canceled)
			})
			if c.json || len(moves) == 0 && terminal.Is(c.out) {
				return c.printOne(moves, "No image is moving.")
			}
			return c.printTable("IMAGE TO STATE DONE SIZE HOLD NODE SINCE NOTE", display.Rows(moves, moveRow))
		})
	cmd.Args = cobra.MaximumNArgs(1)
	cmd.Flags().BoolVar(&all, "all", false, "include finished and canceled moves")
	return cmd
}

func moveRow(m *api.ImageMove) []string {
	done, hold := "", ""
	if m.State == api.MoveCopying || m.State == api.MoveFinishing {
		done = fmt.Sprintf("%d%%", percent(m.Done, m.Total))
	}
	if m.HoldNS > 0 {
		hold = holdCell(m.HoldNS)
	}
	return []string{
		m.From, m.To, string(m.State), done, api.RoundSize(m.Total), hold, m.Node, display.TimeCell(m.Since),
		cmp.Or(m.Failure, moveHindrance(m), strings.Join(m.Warnings, "; ")),
	}
}

func percent(done, total int64) int { return int(float64(done) * 100 / float64(max(total, 1))) }

// moveHindrance says what keeps a move from running as it should, or returns "".
func moveHindrance(m *api.ImageMove) string {
	switch {
	case m.State.Ended():
		return ""
	case m.Waiting != "":
		return "waiting: " + m.Waiting
	case m.Canceled:
		return "cancellation was requested"
	case m.Slowed:
		return "hosts write faster than the move copies, and are being throttled"
	}
	return ""
}
