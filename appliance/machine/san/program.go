package san

import (
	"context"
	"os/exec"
	"time"

	"lunar/appliance/internal/program"
)

const programTimeout = 45 * time.Second

// run returns a program's standard output. Its arguments must hold no secret.
func run(ctx context.Context, name string, args ...string) (string, error) {
	out, err := program.Runner{Timeout: programTimeout, MaxMessage: 400}.Output(ctx, name, args...)
	return string(out), err
}

func installed(name string) bool {
	_, err := exec.LookPath(name)
	return err == nil
}
