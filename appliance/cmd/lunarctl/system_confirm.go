package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/machine/slot"
	"lunar/internal/clock"
)

// confirmCommand returns the hidden command that lunar-slot-good.service runs.
func (c systemCommands) confirmCommand() *cobra.Command {
	cmd := c.verb("confirm",
		"Keep the running slot once lunard is ready; restart the machine if a trial boot times out", "", nil,
		c.confirm)
	cmd.Hidden = true
	return cmd
}

func (c systemCommands) confirm(ctx context.Context, _ []string) error {
	s, err := slot.Local()
	if err != nil {
		return err
	}
	before, _ := s.Status() // Confirm reports the error
	var missing error
	err = s.Confirm(ctx, imageVersion(), func(ctx context.Context) error {
		return awaitLunard(ctx, func() bool {
			if before.Trial {
				if err := c.localNode().CheckTrial(ctx, before.Running().Version); ctx.Err() == nil {
					missing = err
				}
			}
			return missing == nil && ctx.Err() == nil
		})
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.Join(err, c.endTrial(context.WithoutCancel(ctx), s, before.Other().Version, missing))
	}
	if err != nil {
		return systemError(err)
	}
	if st, err := s.Status(); err == nil {
		_, _ = display.Fprintf(c.out, "%s\n", st.Text)
	}
	return c.resume(ctx)
}

// electionTime exceeds an election in the database, during which this node's vote may be needed.
const electionTime = 30 * time.Second

// endTrial restarts the machine after a trial has timed out. missing is nil if lunard has not become ready.
//
// A node that is ready may serve hosts, and the missing disk may be the array's fault. So it restarts only if it can be
// spared, and if the version fallback can use its volumes. Otherwise systemd starts this command again, and the trial
// continues.
func (c systemCommands) endTrial(ctx context.Context, s *slot.System, fallback string, missing error) error {
	if missing == nil {
		_, _ = display.Fprintf(c.err, "lunarctl: this boot was a trial, and lunard was not ready within %v: the machine restarts\n", s.Timeout())
		return systemctl(ctx, "reboot")
	}
	_, _ = display.Fprintf(c.err, "lunarctl: this image is on trial, and %v; `lunarctl system keep` keeps it anyway\n",
		missing)
	if err := c.localNode().CheckVersion(ctx, fallback); err != nil {
		return fmt.Errorf("the trial continues: %w", err)
	}
	_, err := c.localNode().HandOver(ctx, false)
	if api.CodeOf(err) == api.Unavailable {
		time.Sleep(electionTime)
		if st, _ := s.Status(); c.localNode().CheckTrial(ctx, st.Running().Version) == nil {
			return errors.New("the trial continues: nothing is missing any more")
		}
		_, err = c.localNode().HandOver(ctx, false)
	}
	if err != nil && api.CodeOf(err) != api.Unavailable { // a node that stays without the database serves no host
		return fmt.Errorf("the trial continues: %w", err)
	}
	return systemctl(ctx, "reboot")
}

func (c systemCommands) keep(context.Context, []string) error {
	s, err := slot.Local()
	if err != nil {
		return err
	}
	if _, err := s.Booted(); err != nil {
		return systemError(err)
	}
	if err := c.localNode().WaiveTrial(); err != nil {
		return err
	}
	return c.printDone("an image on trial is kept as soon as lunard is ready, whichever volumes it serves")
}

// resume lets this node coordinate again after the restart for which it was drained.
func (c systemCommands) resume(ctx context.Context) error {
	for {
		err := c.localNode().Resume(ctx)
		if err == nil {
			return nil
		}
		_, _ = display.Fprintf(c.err, "lunarctl: this node stays drained for now: %v\n", err)
		if clock.Sleep(ctx, 10*time.Second) != nil {
			return err
		}
	}
}

// readyFor is how long lunard must stay ready, because systemd keeps restarting one that crashes.
const readyFor = 5 * time.Second

// awaitLunard waits until one lunard process has been ready for readyFor, and works reports true.
// A restart changes the PID, so one query in each period is enough.
func awaitLunard(ctx context.Context, works func() bool) error {
	var seen string
	for {
		now, err := exec.CommandContext(ctx, "systemctl", "show", "--property=ActiveState,MainPID", "lunard.service").Output()
		state := string(now)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil || !strings.Contains(state, "ActiveState=active"):
			seen = ""
		case state != seen:
			seen = state
		case works():
			return nil
		}
		if err := clock.Sleep(ctx, readyFor); err != nil {
			return err
		}
	}
}

// imageVersion returns the running image's version from os-release(5).
func imageVersion() string {
	text, err := os.ReadFile("/usr/lib/os-release")
	if err != nil {
		return ""
	}
	for line := range strings.Lines(string(text)) {
		if v, ok := strings.CutPrefix(strings.TrimSpace(line), "IMAGE_VERSION="); ok {
			return strings.Trim(v, `"'`)
		}
	}
	return ""
}
