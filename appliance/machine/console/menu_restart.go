package console

import (
	"context"
	"errors"

	"lunar/appliance/api"
	"lunar/appliance/machine/restart"
)

func (c *console) node() restart.Node { return restart.Node{Client: c.m.Client, Dir: c.m.First.State} }

// acceptOutage shows why the node should not stop now, and returns nil if the user insists.
func (c *console) acceptOutage(cause error) error {
	text := cause.Error()
	if refusal := new(api.Error); errors.As(cause, &refusal) {
		text = refusal.Message // its hint names a flag
	}
	c.t.printf("%s\n", printable(text))
	if answer, err := c.prompt("Type force to accept an outage: "); err != nil || answer != "force" {
		return errors.Join(errCancelled, err)
	}
	return nil
}

// handOver drains the node until its next boot.
func (c *console) handOver(ctx context.Context) error {
	_, err := c.node().HandOver(ctx, false)
	if err == nil {
		return nil
	}
	if err := c.acceptOutage(err); err != nil {
		return err
	}
	if _, err := c.node().HandOver(ctx, true); err != nil {
		c.t.printf("The drain has failed: %s\n", printable(err.Error()))
	}
	return nil
}

// stopMachine returns an action that drains the node, and runs systemctl with the given verb.
func stopMachine(verb string) func(*console, context.Context) (string, error) {
	return func(c *console, ctx context.Context) (string, error) {
		if _, err := c.m.Slots.Booted(); err != nil { // with a package, nothing would resume the node
			if err := c.checkSpare(ctx); err != nil {
				return "", err
			}
		} else if err := c.handOver(ctx); err != nil {
			return "", err
		}
		return command("systemctl", verb)(c, ctx)
	}
}

func (c *console) checkSpare(ctx context.Context) error {
	if err := c.node().CheckSpare(ctx); err != nil {
		return c.acceptOutage(err)
	}
	return nil
}

func (c *console) restartDaemon(ctx context.Context) (string, error) {
	if err := c.checkSpare(ctx); err != nil {
		return "", err
	}
	return command("systemctl", "--no-block", "restart", "lunard.service", "lunard-iscsi.socket")(c, ctx)
}

func (c *console) rollback(ctx context.Context) (string, error) {
	st, err := c.m.Slots.Status()
	if err == nil {
		err = c.node().CheckVersion(ctx, st.Other().Version)
	}
	if err == nil {
		st, err = c.m.Slots.Rollback(false)
	}
	if err != nil {
		return "", err
	}
	if err := c.node().BeginTrial(ctx, st.Other().Version); err != nil {
		c.t.printf("The other image will be kept without a check of the volumes: %s\n", printable(err.Error()))
	}
	said, err := stopMachine("reboot")(c, ctx)
	if errors.Is(err, errCancelled) {
		return "The machine was not restarted. Its next boot tries the other image.", nil
	}
	return said, err
}
