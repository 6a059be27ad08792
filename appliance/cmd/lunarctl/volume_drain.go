package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/internal/words"
)

func (c volumeCommands) drainCommand() *cobra.Command {
	run := &moveRun{cli: c.cli}
	var to []string
	var cmd *cobra.Command
	cmd = c.verb("drain VOLUME [--to VOLUME]... [--dry-run] [--bandwidth B] [--no-wait] [--cancel]",
		"Move all images off a volume while hosts use them",
		"lunarctl volume drain Volume1 --dry-run\n"+
			"lunarctl volume drain Volume1 --to Volume2 --to Volume3",
		takes(c.volumeNames), func(ctx context.Context, args []string) error {
			err := refuseBeside(cmd.Flags(), "cancel", "to", "dry-run", "bandwidth", "force")
			switch {
			case err != nil:
				return err
			case run.cancel:
				return run.cancelDrain(ctx, args[0])
			}
			return run.drain(ctx, args[0], to)
		})
	cmd.Long = `Move each image to the volume with the most free space, under the same path, and list what cannot
move. The moves continue if this command exits; repeat it to follow them. It fails unless the volume
ends up empty.`
	run.addFlags(cmd.Flags(), "stop all moves off the volume; images that have moved stay where they are")
	cmd.Flags().StringArrayVar(&to, "to", nil, "a volume to choose from; may be repeated (default: all others)")
	c.completeFlag(cmd, "to", c.volumeNames)
	return cmd
}

func (c *moveRun) drain(ctx context.Context, volume string, to []string) error {
	plan, err := c.client.DrainVolume(ctx, volume, api.DrainVolume{To: to, MoveOptions: c.options})
	if ctx.Err() != nil && err != nil && !c.options.DryRun {
		return api.Errorf(api.Failed, "interrupted; some moves may have begun").WithHint("%s", drainAdvice(volume))
	}
	if err != nil {
		return err
	}
	moves, stay := plan.Moving, len(plan.Leftovers)
	for i := range plan.Images {
		if p := &plan.Images[i]; p.Blocked(c.options.Force) {
			stay++
		} else if p.Move != nil {
			moves = append(moves, *p.Move)
		}
	}
	c.printDrain(&plan)
	switch {
	case plan.Empty:
		return c.printOne(plan, "volume %s is empty", volume)
	case c.options.DryRun && stay == 0:
		return c.printOne(plan, "all checks passed; nothing was moved")
	case c.options.DryRun || len(moves) == 0:
		return c.notEmpty(&plan, "%s would remain on volume %s", words.Count(stay, "item"), volume)
	case c.noWait && stay > 0:
		return c.notEmpty(&plan, "%s in progress, but %s will remain on volume %s", words.Count(len(moves), "move"),
			words.Count(stay, "item"), volume)
	case c.noWait:
		return c.printOne(plan, "%s in progress; follow them: lunarctl volume drain %s",
			words.Count(len(moves), "move"),
			volume)
	}
	if err := c.followAll(ctx, volume, moves); err != nil {
		return err
	}
	return c.concludeDrain(ctx, volume, to)
}

// concludeDrain looks at the volume anew: moves may have failed, and images may have come.
func (c *moveRun) concludeDrain(ctx context.Context, volume string, to []string) error {
	look := api.DrainVolume{To: to, MoveOptions: c.options}
	look.DryRun = true
	plan, err := c.client.DrainVolume(ctx, volume, look)
	if err != nil {
		return api.Errorf(api.CodeOf(err), "the moves have ended, but what is left on volume %s is unknown: %v", volume,
			err).
			WithHint("repeat the command")
	}
	if plan.Empty {
		return c.printOne(plan, "volume %s is empty", volume)
	}
	return c.notEmpty(&plan, "volume %s is not empty: it has %s and %s", volume,
		words.Count(len(plan.Images)+len(plan.Moving), "image"), words.Count(len(plan.Leftovers), "other item"))
}

func (c *moveRun) notEmpty(plan *api.DrainPlan, format string, args ...any) error {
	if c.json {
		if err := c.printJSON(plan); err != nil {
			return err
		}
	}
	refused := api.Errorf(api.Refused, format, args...)
	needsForce := func(p api.MovePlan) bool { return p.Blocked(c.options.Force) && !p.Blocked(true) }
	if slices.ContainsFunc(plan.Images, needsForce) {
		return refused.WithForceHint("--force accepts the losses")
	}
	return refused.WithHint("`lunarctl volume drain %s --dry-run` shows what is left, and why", plan.Volume)
}

func (c *moveRun) printDrain(plan *api.DrainPlan) {
	if c.json {
		return
	}
	for _, m := range plan.Moving {
		_, _ = display.Fprintf(c.out, "%s to %s: under way\n", m.From, m.To)
	}
	for i := range plan.Images {
		c.printPlan(&plan.Images[i])
	}
	for i := range plan.Leftovers {
		c.printNote("stays", &plan.Leftovers[i])
	}
}

func drainAdvice(volume string) string {
	return fmt.Sprintf("see: lunarctl image moves %s; stop it: lunarctl volume drain %s --cancel", volume, volume)
}

// followAll waits for the end of moves off a volume, and tells of each.
func (c *moveRun) followAll(ctx context.Context, volume string, moves []api.ImageMove) error {
	w := moveWatch{moveRun: c, subject: "the drain", advice: drainAdvice(volume)}
	open := map[string]bool{} // by ID
	for _, m := range moves {
		open[m.ID] = true
	}
	var meter rateMeter
	var finished int64 // bytes of the moves that have ended
	return w.run(ctx, func(ctx context.Context) (bool, error) {
		listed, err := c.client.ImageMoves(ctx, volume)
		if err != nil {
			return false, err
		}
		before := open
		open = map[string]bool{} // a move that is no longer listed has ended
		var done, total int64
		for _, m := range listed {
			switch {
			case !before[m.ID]:
			case m.State.Ended():
				finished += m.Done
				w.tellEnd(&m)
			default:
				open[m.ID], done, total = true, done+m.Done, total+m.Total
				w.tellHindrance(&m)
			}
		}
		w.show(fmt.Sprintf("%s: %s left, %s", volume, words.Count(len(open), "image"),
			meter.describe(finished+done, finished+total, time.Now())))
		return len(open) == 0, nil
	})
}

func (w *moveWatch) tellEnd(m *api.ImageMove) {
	w.show("")
	switch {
	case m.State == api.MoveFailed:
		w.noticeUnlessJSON("the move of %s has failed: %s", m.From, m.Failure)
	case m.State == api.MoveCanceled && !w.cancel:
		w.noticeUnlessJSON("the move of %s was canceled", m.From)
	case m.State == api.MoveDone && !w.json:
		w.warn(m)
		_, _ = display.Fprintf(w.out, "%s\n", movedLine(m))
	}
}

func (c *moveRun) cancelDrain(ctx context.Context, volume string) error {
	moves, err := c.client.CancelDrain(ctx, volume)
	switch {
	case err != nil:
		return err
	case len(moves) == 0:
		return c.printOne(moves, "no move off volume %s can be stopped: nothing to cancel", volume)
	case c.noWait:
		return c.printOne(moves, "asked to stop: %s off volume %s", words.Count(len(moves), "move"), volume)
	}
	if err := c.followAll(ctx, volume, moves); err != nil {
		return err
	}
	return c.printOne(moves, "canceled: %s off volume %s", words.Count(len(moves), "move"), volume)
}
