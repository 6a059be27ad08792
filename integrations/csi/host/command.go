package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"lunar/internal/clock"
)

const (
	clientLimit     = 2 * time.Minute // for one command to multipathd
	pollInterval    = 250 * time.Millisecond
	maxPollInterval = 2 * time.Second
	maxOutput       = 1000 // bytes of a program's output that an error quotes
)

// The kinds of failure that callers distinguish.
var (
	// ErrRefused means that going on could damage data. It lasts until something else changes.
	ErrRefused = errors.New("refused")
	// ErrNotReady means that a later try may succeed.
	ErrNotReady = errors.New("not ready")
)

// run runs a program. The exit statuses in accepted count as success. The error omits the
// arguments, since mount options may be secret.
func run(name string, cmd *exec.Cmd, accepted ...int) error {
	cmd.WaitDelay = clientLimit
	out, err := cmd.CombinedOutput()
	if err == nil || slices.Contains(accepted, cmd.ProcessState.ExitCode()) {
		return nil
	}
	return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out[max(0, len(out)-maxOutput):]))
}

// runTool runs a program of the driver's own image.
func runTool(ctx context.Context, argv []string, accepted ...int) error {
	return run(argv[0], exec.CommandContext(ctx, argv[0], argv[1:]...), accepted...)
}

// runClient runs one of the machine's own multipath tools, which must match their daemon.
func (in *Initiator) runClient(ctx context.Context, argv []string, accepted ...int) error {
	return in.runClientWithin(ctx, clientLimit, argv, accepted...)
}

func (in *Initiator) runClientWithin(ctx context.Context, limit time.Duration, argv []string, accepted ...int) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	cmd, err := in.clientCommand(ctx, argv)
	if err != nil {
		return err
	}
	return run(strings.Join(argv, " "), cmd, accepted...)
}

// clientCommand prepares a program of the machine to run in its root.
func (in *Initiator) clientCommand(ctx context.Context, argv []string) (*exec.Cmd, error) {
	program, err := in.findProgram(argv[0])
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program, argv[1:]...)
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Setpgid: true} // a signal to the driver's group spares it
	if in.Root != "/" {
		cmd.SysProcAttr.Chroot = in.Root
	}
	return cmd, nil
}

// poll calls try until it succeeds, fails with ErrRefused, or limit has passed. It slows down, so that many
// waiting calls do not take the processor from the daemons that they wait for.
func poll(ctx context.Context, limit time.Duration, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for pause := pollInterval; ; pause = min(pause*9/8, maxPollInterval) {
		err := try()
		if err == nil || errors.Is(err, ErrRefused) {
			return err
		}
		if clock.Sleep(ctx, pause) != nil {
			return fmt.Errorf("%w: %w", ErrNotReady, err)
		}
	}
}
