package san

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"
)

const programTimeout = 45 * time.Second

// run returns a program's standard output. Its arguments must hold no secret.
func run(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	var exit *exec.ExitError
	switch {
	case err != nil && ctx.Err() != nil:
		err = fmt.Errorf("%s did not finish: %w", program, ctx.Err())
	case errors.As(err, &exit):
		err = fmt.Errorf("%s: %w: %.400s", program, err, strings.Join(strings.Fields(string(exit.Stderr)), " "))
	}
	return string(out), err
}

// exitStatus returns the status with which a program has failed, or 0.
func exitStatus(err error) int {
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		return exit.ExitCode()
	}
	return 0
}

func installed(program string) bool {
	_, err := exec.LookPath(program)
	return err == nil
}
