package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"lunar/appliance/test/lab/kernel"
)

// stopLimit bounds the time from SIGTERM to SIGKILL.
const stopLimit = 20 * time.Second

// Process is a program that runs until it is stopped. Its output goes to a file.
type Process struct {
	LogPath string

	name   string
	pid    int
	send   func(syscall.Signal) error
	exited chan struct{} // closed once err is set
	err    error
}

// Start runs a program in its own process group; Close stops it if it still runs.
func (l *Lab) Start(argv ...string) (*Process, error) { return l.startWith(nil, argv...) }

// startWith is Start with additions to the environment, as in "NAME=value".
func (l *Lab) startWith(env []string, argv ...string) (*Process, error) {
	p := &Process{LogPath: l.logPath(argv[0]), name: argv[0], exited: make(chan struct{})}
	output, err := os.Create(p.LogPath)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", argv[0], err)
	}
	defer output.Close() //nolint:errcheck // the child has its own descriptor
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env = append(append(os.Environ(), "LUNAR_API_RECORD="+l.Recording), env...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = l.Dir, output, output
	started := make(chan error)
	go p.run(cmd, started)
	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", argv[0], err)
	}
	p.pid, p.send = cmd.Process.Pid, func(s syscall.Signal) error { return cmd.Process.Signal(s) }
	l.onClose(func() error { return p.Stop() })
	return p, nil
}

// run starts and awaits the program on one locked thread: the parent-death signal comes when the
// thread that forked ends, not the process.
func (p *Process) run(cmd *exec.Cmd, started chan<- error) {
	runtime.LockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	err := cmd.Start()
	started <- err
	if err == nil {
		p.err = cmd.Wait()
	}
	close(p.exited)
}

// PID returns the process ID on this machine: for a program in a kernel of its own, that kernel's.
func (p *Process) PID() int { return p.pid }

// Exited is closed when the program has ended.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// Log returns what the program has printed so far.
func (p *Process) Log() string {
	text, err := os.ReadFile(p.LogPath)
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// Stop sends SIGTERM and waits. It returns an error if the exit status is not 0, or if the program
// has to be killed after stopLimit. Stopping a stopped program does nothing.
func (p *Process) Stop() error { return p.StopWithin(stopLimit) }

// StopWithin is Stop with another limit.
func (p *Process) StopWithin(limit time.Duration) error {
	if !p.Signal(syscall.SIGTERM) {
		return nil
	}
	select {
	case <-p.exited:
	case <-time.After(limit):
		p.Kill()
		return fmt.Errorf("stop %s: still running %s after SIGTERM; killed", p.name, limit)
	}
	var status exitError
	if errors.As(p.err, &status) && status.Sys().(syscall.WaitStatus).Signal() == syscall.SIGTERM { //nolint:errcheck // Linux
		return nil
	}
	if p.err != nil {
		return fmt.Errorf("stop %s: %w", p.name, p.err)
	}
	return nil
}

// Kill ends the program with SIGKILL and waits until it is gone.
func (p *Process) Kill() {
	if p.Signal(syscall.SIGKILL) {
		<-p.exited
	}
}

// Signal sends s and reports whether the program was still running.
func (p *Process) Signal(s syscall.Signal) bool {
	select {
	case <-p.exited:
		return false
	default:
		return p.send(s) == nil
	}
}

// Run runs a program to its end and returns its standard output; its error carries the standard
// error.
func Run(ctx context.Context, argv ...string) (string, error) {
	return RunInput(ctx, "", argv...)
}

// RunInput is Run with input on the program's standard input.
func RunInput(ctx context.Context, input string, argv ...string) (string, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 30 * time.Second // on a busy machine, reading the rest of a large output takes seconds
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return stdout.String(), fmt.Errorf("%s: %w: %s", abbreviate(argv), err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

// abbreviate shortens a command line for an error message.
func abbreviate(argv []string) string {
	const maxBytes = 200
	line := strings.Join(argv, " ")
	if len(line) > maxBytes {
		line = line[:maxBytes] + "…"
	}
	return line
}

// minWaitLimit is the shortest timeout of Poll, because the machine may be busy.
const minWaitLimit = time.Minute

// Poll calls ready until it returns nil. After limit, but no sooner than a minute, it gives up and
// returns the last error, and at once that of a kernel that is off. A test that asserts a duration
// must measure it itself.
func Poll(limit time.Duration, ready func() error) error {
	limit = max(limit, minWaitLimit)
	deadline := time.Now().Add(limit)
	for {
		err := ready()
		if err == nil || errors.Is(err, kernel.ErrOff) {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("not ready after %s: %w", limit, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// exitError is the error of a program that has run and failed, here or in a kernel of its own.
type exitError interface {
	error
	ExitCode() int
	Sys() any
}

// ExitStatus returns the exit status in an error of Run: 0 for nil, -1 if the program did not exit.
func ExitStatus(err error) int {
	var status exitError
	switch {
	case err == nil:
		return 0
	case errors.As(err, &status):
		return status.ExitCode()
	}
	return -1
}
