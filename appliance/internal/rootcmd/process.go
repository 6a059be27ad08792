package rootcmd

import (
	"context"
	"errors"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"lunar/appliance/internal/textfile"
)

const (
	maxOutput = 4 << 10         // bytes that are kept of a command's output
	pipeDelay = 2 * time.Second // wait for the end of the output after the command has exited
)

// execute runs the request in a process group of its own, which is killed when ctx ends.
func (q *request) execute(ctx context.Context) reply {
	if q.FindOnly {
		return q.find()
	}
	runtime.LockOSThread() // Pdeathsig requires the thread to outlive the command
	defer runtime.UnlockOSThread()
	var output tailBuffer
	cmd := exec.CommandContext(ctx, q.Args[0], q.Args[1:]...)
	cmd.Env = append(cmd.Environ(), q.Env...)
	if q.Stdin != "" {
		cmd.Stdin = strings.NewReader(q.Stdin)
	}
	cmd.Stdout, cmd.Stderr = &output, &output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = pipeDelay
	err := cmd.Run()

	r := reply{Output: output.text()}
	if state := cmd.ProcessState; state != nil && state.Exited() {
		r.Status = new(state.ExitCode())
	}
	if err == nil || q.AllowBackground && errors.Is(err, exec.ErrWaitDelay) {
		return r
	}
	r.Failure = err.Error() + textfile.ScriptNote(strings.Join(q.Args, " "))
	r.Killed = cmd.Process != nil && (ctx.Err() != nil || !q.AllowBackground)
	if r.Killed {
		_ = cmd.Cancel() // the group may be empty already
	}
	return r
}

// find checks that the program exists and is executable.
func (q *request) find() reply {
	path, err := exec.LookPath(q.Args[0])
	if err != nil {
		return reply{Failure: err.Error()}
	}
	if note := textfile.ScriptNote(path); note != "" {
		return reply{Failure: "the program cannot be started" + note}
	}
	return reply{Status: new(0)}
}

// tailBuffer keeps the last maxOutput bytes written to it.
type tailBuffer struct{ last []byte }

// Write implements io.Writer.
func (t *tailBuffer) Write(p []byte) (int, error) {
	t.last = append(t.last, p...)
	if over := len(t.last) - maxOutput; over > 0 {
		t.last = append(t.last[:0], t.last[over:]...)
	}
	return len(p), nil
}

func (t *tailBuffer) text() string {
	return strings.TrimSpace(strings.ToValidUTF8(string(t.last), "?"))
}
