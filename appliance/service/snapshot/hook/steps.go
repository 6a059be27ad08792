package hook

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"lunar/appliance/internal/rootcmd"
)

// The values of LUNAR_RESULT, which passes the snapshot's outcome to a command.
const (
	resultTaken   = "taken"
	resultFailed  = "failed"
	resultUnknown = "unknown" // the daemon was gone, or too late
)

// socketVariable is the environment variable in which lunard.service names lunar-hook.socket.
const socketVariable = "LUNAR_HOOK_SOCKET"

// servicePause is the time for the socket to return before a second attempt.
const servicePause = 2 * time.Second

// Step is the outcome of a hook's before or after step.
type Step struct {
	Status      *int   `json:"status,omitempty"`      // a command's exit status, if it has exited
	Output      string `json:"output,omitempty"`      // the end of a command's output
	FileSystems int    `json:"fileSystems,omitempty"` // that a guest agent has frozen or thawed
	Failure     string `json:"failure,omitempty"`     // empty on success

	noResult bool // the command may not have started
}

// quiesce runs the before step.
func (r *hookRecord) quiesce() Step {
	return r.runStep(freeze, r.Spec.Before, r.Job.environment("before", ""))
}

// resume runs the after step. If the service has given no result, for example during an upgrade, it runs the step once
// more: an application would otherwise stay paused. A third attempt would outlast the daemon's wait.
func (r *hookRecord) resume(result string) Step {
	env := r.Job.environment("after", result)
	s := r.runStep(thaw, r.Spec.After, env)
	if s.noResult {
		time.Sleep(servicePause)
		s = r.runStep(thaw, r.Spec.After, env)
	}
	return s
}

// runStep calls the guest agent or runs the command line, within the hook's limit.
func (r *hookRecord) runStep(call func(context.Context, string) (int, error), line string, env []string) (s Step) {
	ctx, cancel := context.WithTimeout(context.Background(), r.Spec.Limit)
	defer cancel()
	var err error
	switch {
	case r.Spec.Agent != "":
		s.FileSystems, err = call(ctx, r.Spec.Agent)
	case line != "":
		s, err = runShell(ctx, line, env)
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fmt.Errorf("not finished within the hook's limit of %v: %w", r.Spec.Limit, err)
	}
	if err != nil {
		s.Failure = err.Error()
	}
	return s
}

// runShell runs a command line with extra environment. Its processes are killed when ctx ends.
func runShell(ctx context.Context, line string, env []string) (Step, error) {
	result, err := rootcmd.Runner{Socket: os.Getenv(socketVariable)}.Run(ctx,
		rootcmd.Command{Args: []string{"/bin/sh", "-c", line}, Env: env, AllowBackground: true, LogFailure: true})
	s := Step{Output: result.Output, noResult: errors.Is(err, rootcmd.ErrNoResult)}
	if result.Status != rootcmd.NoStatus {
		s.Status = &result.Status
	}
	return s, err
}

// errorText returns the failure, or "" on success. Every role can read the text in events and problems, so it has
// neither the command nor its output, which may hold passwords.
func (s Step) errorText() string {
	if s.Failure == "" || s.Output == "" {
		return s.Failure
	}
	return s.Failure + " (`lunarctl image hook IMAGE --test` shows the output)"
}
