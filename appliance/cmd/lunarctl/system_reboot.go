package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/machine/firstboot"
	"lunar/appliance/machine/restart"
	"lunar/appliance/machine/slot"
)

// Help texts of the flags that update, rollback and reboot share.
const (
	rebootUsage      = "then move the volumes that this node coordinates to others, and restart the machine"
	forceRebootUsage = "restart the machine even if that causes an outage"
)

func (c systemCommands) localNode() restart.Node {
	return restart.Node{Client: c.client, Dir: slot.Rooted(firstboot.DefaultState)}
}

func (c systemCommands) rebootCommand() *cobra.Command {
	var force bool
	cmd := c.verb("reboot [--force]", "Drain this node, restart the machine, and resume the node afterwards",
		"lunarctl system reboot", nil, func(ctx context.Context, _ []string) error {
			s, err := slot.Local()
			if err == nil {
				_, err = s.Booted()
			}
			if errors.Is(err, slot.ErrNoAppliance) { // nothing would resume the node
				return api.Errorf(api.Unavailable, "%v", err).
					WithHint("run `lunarctl node drain NODE`, reboot, and run `lunarctl node resume NODE`")
			}
			if err != nil {
				return err
			}
			return c.handOverAndReboot(ctx, force)
		})
	cmd.Flags().BoolVar(&force, "force", false, forceRebootUsage)
	return cmd
}

// handOverAndReboot moves this node's volumes to others, if there are others, and restarts the machine.
func (c systemCommands) handOverAndReboot(ctx context.Context, force bool) error {
	kept, err := c.localNode().HandOver(ctx, force)
	var refusal *api.Error
	switch {
	case err == nil:
	case force && ctx.Err() == nil:
		_, _ = display.Fprintf(c.err, "lunarctl: the drain has failed: %v\n", err)
	case errors.As(err, &refusal) && refusal.Code == api.Refused:
		return api.Errorf(api.Refused, "the machine is not restarted: %s", refusal.Message).
			WithHint("restore the redundancy and run `lunarctl system reboot`, or accept the outage with `lunarctl system reboot --force`")
	default:
		return fmt.Errorf("the machine is not restarted: %w; `lunarctl system reboot --force` restarts it", err)
	}
	if len(kept) > 0 {
		_, _ = display.Fprintf(c.err, "lunarctl: this node keeps %s until lunard stops: no other node can take over\n",
			strings.Join(kept, ", "))
	}
	return systemctl(ctx, "reboot")
}

func systemctl(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
