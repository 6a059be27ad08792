package hook

import (
	"context"
	"errors"
	"fmt"
)

// Trial is the outcome of Try.
type Trial struct {
	Before, After Step
	Late          string // why a snapshot between the steps would have been discarded
}

// Try runs both steps as Start and End do, with no snapshot between them. It waits for the after step even if ctx
// ends. An error means that the supervisor has failed; the failure of a step is part of the Trial.
func Try(ctx context.Context, dir string, s Spec, j Job) (Trial, error) {
	k, err := launch(dir, s, j)
	if err != nil {
		return Trial{}, err
	}
	t, err := k.read(k.Limit())
	if err == nil && t.Ready {
		_, _ = k.in.Write([]byte{messageFailed}) // if it has exited, its report or wait gives the cause
		t, err = k.read(k.Limit())
	}
	if err = errors.Join(err, k.wait(context.WithoutCancel(ctx), s.Limit)); err != nil {
		return Trial{}, fmt.Errorf("hook of %s: %w", j.Image, err)
	}
	return Trial{Before: t.Steps[0], After: t.Steps[1], Late: t.Late}, nil
}
