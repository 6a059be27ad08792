package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"lunar/appliance/api"
	"lunar/appliance/cmd/lunarctl/display"
	"lunar/appliance/machine/firstboot"
	"lunar/appliance/machine/slot"
)

// resumeMark is a file that exists while this node is drained for an update's or rollback's reboot.
const resumeMark = firstboot.DefaultState + "/resume"

// handOverTimeout bounds the hand-over before a restart. lunard hands over what is left when it stops.
const handOverTimeout = 2 * time.Minute

// handOverAndReboot moves this node's volumes to others, if there are others, and restarts the
// machine.
func (c systemCommands) handOverAndReboot(ctx context.Context) error {
	if err := c.handOver(ctx, resumeMark); err != nil {
		return fmt.Errorf("the machine is not restarted: %w", err)
	}
	return systemctl(ctx, "reboot")
}

func (c systemCommands) handOver(ctx context.Context, mark string) error {
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	s, err := c.client.Cluster(ctx)
	if api.CodeOf(err) == api.Unreachable {
		return nil // lunard does not run: there is nothing to hand over
	}
	if err != nil || s.ID == "" || len(s.Nodes) < 2 {
		return err
	}
	for i := range s.Nodes {
		if n := &s.Nodes[i]; n.Name == s.Node && n.Draining {
			return nil // an administrator drained it, so the reboot must not resume it
		}
	}
	if err := os.MkdirAll(filepath.Dir(mark), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(mark, []byte(s.Node+"\n"), 0o600); err != nil {
		return err
	}
	d, err := c.client.DrainNode(ctx, s.Node)
	if err != nil {
		return errors.Join(err, c.cancelDrain(context.WithoutCancel(ctx), s.Node, mark))
	}
	if len(d.Stay) > 0 {
		_, _ = display.Fprintf(c.err, "lunarctl: %s stay until lunard stops: no other node can take them\n", strings.Join(d.Stay, ", "))
	}
	return nil
}

// cancelDrainTimeout bounds the call that cancels a drain.
const cancelDrainTimeout = 10 * time.Second

// cancelDrain resumes a node whose hand-over failed. If lunard refuses, the mark stays, so that the
// next boot resumes the node.
func (c systemCommands) cancelDrain(ctx context.Context, node, mark string) error {
	ctx, cancel := context.WithTimeout(ctx, cancelDrainTimeout)
	defer cancel()
	if err := c.client.ResumeNode(ctx, node); err != nil {
		return fmt.Errorf("this node stays drained until its next start, or `lunarctl node resume %s`: %w", node, err)
	}
	return os.Remove(mark)
}

// confirmCommand returns the hidden command that lunar-slot-good.service runs.
func (c systemCommands) confirmCommand() *cobra.Command {
	cmd := c.verb("confirm", "Keep the slot that runs once lunard is ready; restart the machine if it does not become so on trial", 0, c.confirm)
	cmd.Hidden = true
	return cmd
}

func (c systemCommands) confirm(ctx context.Context, _ []string) error {
	s, err := slot.Local()
	if err != nil {
		return err
	}
	err = s.Confirm(ctx, imageVersion(), awaitLunard)
	if errors.Is(err, context.DeadlineExceeded) {
		_, _ = display.Fprintf(c.err, "lunarctl: this boot was a trial, and lunard was not ready within %v: the machine restarts\n", s.Timeout())
		return errors.Join(err, systemctl(context.WithoutCancel(ctx), "reboot"))
	}
	if err != nil {
		return systemError(err)
	}
	if st, err := s.Status(); err == nil {
		_, _ = display.Fprintf(c.out, "%s\n", st.Text)
	}
	return c.resume(ctx)
}

// resume lets this node coordinate again after the restart for which it was drained.
func (c systemCommands) resume(ctx context.Context) error {
	node, err := os.ReadFile(resumeMark)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for {
		err = c.client.ResumeNode(ctx, strings.TrimSpace(string(node)))
		if err == nil {
			return os.Remove(resumeMark)
		}
		_, _ = display.Fprintf(c.err, "lunarctl: this node stays drained for now: %v\n", err)
		select {
		case <-ctx.Done():
			return err
		case <-time.After(10 * time.Second):
		}
	}
}

// lunard must stay ready for a while, because systemd keeps restarting one that crashes.
const (
	readyPoll = 500 * time.Millisecond
	readyFor  = 5 * time.Second
)

// awaitLunard waits until one lunard process has been ready for readyFor.
func awaitLunard(ctx context.Context) error {
	var since time.Time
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
			seen, since = state, time.Now()
		case time.Since(since) >= readyFor:
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(readyPoll):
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

func systemctl(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
