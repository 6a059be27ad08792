package kernel

import (
	"context"
	"fmt"
	"io"
	"net"
	"syscall"
)

// Command describes a program to run in a kernel. It has no input.
type Command struct {
	Argv []string
	Env  []string // beside PATH
	Dir  string
	// Log, if not empty, is a file in a shared folder that takes the program's output.
	Log string
	// Notifies gives the program a NOTIFY_SOCKET, sd_notify(3).
	Notifies bool
	// Stdout and Stderr take the output if there is no Log.
	Stdout, Stderr io.Writer `json:"-"`
}

// Program runs in a kernel.
type Program struct {
	// PID is its ID in that kernel, and means nothing on this machine.
	PID int
	// Ready is closed when it has sent READY=1. It needs a call of Wait under way.
	Ready chan struct{}

	machine *Machine
	command Command
	conn    net.Conn
	early   []reply // those that overtook the one with the PID
}

// ExitError is the end of a program that has failed.
type ExitError struct{ Status syscall.WaitStatus }

func (e *ExitError) Error() string {
	if e.Status.Signaled() {
		return "signal: " + e.Status.Signal().String()
	}
	return fmt.Sprint("exit status ", e.Status.ExitStatus())
}

// ExitCode is the exit status, or -1 after a signal.
func (e *ExitError) ExitCode() int { return e.Status.ExitStatus() }

// Sys returns Status, as os.ProcessState does.
func (e *ExitError) Sys() any { return e.Status }

// Start starts a program. The caller must call Wait.
func (m *Machine) Start(ctx context.Context, c Command) (*Program, error) {
	conn, r, err := m.call(ctx, request{Start: &c})
	if err != nil {
		return nil, err
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	p := &Program{Ready: make(chan struct{}), machine: m, command: c, conn: conn}
	for r.PID == 0 {
		p.early, r = append(p.early, r), reply{}
		if err := receive(conn, &r); err != nil {
			_ = conn.Close()
			return nil, m.explain(ctx, err)
		}
	}
	p.PID = r.PID
	return p, nil
}

// Wait passes the program's output on until it ends. If ctx ends first, its process group is killed.
func (p *Program) Wait(ctx context.Context) error {
	defer p.conn.Close() //nolint:errcheck // nothing is written to it
	defer context.AfterFunc(ctx, func() { _ = p.conn.Close() })()
	for ready := false; ; {
		r, err := p.next()
		switch {
		case err != nil:
			return p.machine.explain(ctx, err)
		case r.Ended && r.Status != 0:
			return &ExitError{r.Status}
		case r.Ended:
			return nil
		case r.Ready && !ready:
			ready = true
			close(p.Ready)
		case r.Stdout != nil && p.command.Stdout != nil:
			_, _ = p.command.Stdout.Write(r.Stdout)
		case r.Stderr != nil && p.command.Stderr != nil:
			_, _ = p.command.Stderr.Write(r.Stderr)
		}
	}
}

func (p *Program) next() (r reply, err error) {
	if len(p.early) > 0 {
		r, p.early = p.early[0], p.early[1:]
		return r, nil
	}
	err = receive(p.conn, &r)
	return r, err
}

// Run runs a program to its end.
func (m *Machine) Run(ctx context.Context, c Command) error {
	p, err := m.Start(ctx, c)
	if err != nil {
		return err
	}
	return p.Wait(ctx)
}
