// Package program runs the operating system's tools, and adds their messages to its errors. Commands that an
// administrator supplies belong to package rootcmd.
package program

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

// Runner says how programs are run. The zero value sets no limits.
type Runner struct {
	Timeout    time.Duration
	MaxMessage int // characters of a program's message in an error
	Stdin      io.Reader
	Files      []*os.File // inherited, from descriptor 3
}

// Output returns a program's standard output, also after a failure. The error has the program's name, and its
// standard error on one line.
func (r Runner) Output(ctx context.Context, name string, args ...string) ([]byte, error) {
	ctx, cancel := r.withTimeout(ctx)
	defer cancel()
	out, err := r.command(ctx, name, args).Output()
	if err != nil && r.Timeout > 0 && ctx.Err() != nil {
		return out, fmt.Errorf("%s did not finish: %w", name, ctx.Err())
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		message := strings.Join(strings.Fields(string(exit.Stderr)), " ")
		return out, fmt.Errorf("%s: %w: %s", name, err, r.shorten(message))
	}
	return out, err
}

// Run runs a program for its effect. The error has both of its outputs; the caller names the action.
func (r Runner) Run(ctx context.Context, name string, args ...string) error {
	ctx, cancel := r.withTimeout(ctx)
	defer cancel()
	if out, err := r.command(ctx, name, args).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, r.shorten(strings.TrimSpace(string(out))))
	}
	return nil
}

func (r Runner) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if r.Timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, r.Timeout)
}

func (r Runner) command(ctx context.Context, name string, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin = r.Stdin
	cmd.ExtraFiles = r.Files
	if r.Timeout > 0 {
		cmd.WaitDelay = time.Second // a child of the program may keep the output open
	}
	return cmd
}

func (r Runner) shorten(message string) string {
	if r.MaxMessage == 0 {
		return message
	}
	return fmt.Sprintf("%.*s", r.MaxMessage, message)
}

// ExitStatus returns the status with which a program has failed, or 0.
func ExitStatus(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return 0
}
