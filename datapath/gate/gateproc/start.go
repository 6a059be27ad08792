package gateproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"lunar/datapath/gate/link"
)

// Options describe the process of a node.
type Options struct {
	// Node is this node's name, as in its certificate.
	Node string
	// Confirm is copyserver.Options.Confirm for all copies. caller is the name in a verified certificate, or Node.
	Confirm func(ctx context.Context, h link.Hello, caller string) error
	// Stderr receives the log. nil means this process's standard error.
	Stderr *os.File
}

// Report lists the protections that the process obtained. Without them, a mirror can stall when memory is exhausted.
type Report struct {
	Locked  bool     // its memory cannot be paged out
	Flusher bool     // its threads have PR_SET_IO_FLUSHER, which needs CAP_SYS_RESOURCE
	Notes   []string // why a protection is missing
}

// Process is the running gate process. It is safe for concurrent use.
type Process struct {
	options Options
	control *controlSocket
	cmd     *exec.Cmd
	pidfd   *os.File
	exited  chan struct{}
	report  Report

	serving semaphore // the turn of Serve
	lastID  atomic.Uint64
	arrays  sync.Map // *Array by ID
}

// Start starts the process, from a program that calls [Main]. ctx bounds only the start.
func Start(ctx context.Context, o Options) (*Process, error) {
	if o.Node == "" || o.Confirm == nil {
		return nil, errors.New("start the gate process: it needs Node and Confirm")
	}
	ours, theirs, err := socketPair(unix.SOCK_SEQPACKET)
	if err != nil {
		return nil, fmt.Errorf("start the gate process: %w", err)
	}
	p := &Process{options: o, control: newControlSocket(ours), exited: make(chan struct{}), serving: make(semaphore, 1)}
	started := make(chan error)
	go p.run(theirs, started)
	if err := <-started; err != nil {
		p.control.close(err)
		return nil, fmt.Errorf("start the gate process: %w", err)
	}
	go func() { //nolint:contextcheck // ctx bounds only the start
		p.control.serve(p.handle)
		_ = p.cmd.Process.Kill()
	}()
	answer, err := p.control.call(ctx, nil, request{Op: opStart, Node: o.Node})
	if err != nil {
		_ = p.Close(ctx) // ctx may have ended, so it need not have exited yet
		return nil, fmt.Errorf("start the gate process: %w", err)
	}
	p.report = answer.Report
	return p, nil
}

// run starts the process from a thread that lasts as long, because the kernel sends Pdeathsig when that thread ends.
// PR_SET_IO_FLUSHER belongs to a thread too: the process inherits it before it has a second one.
func (p *Process) run(socket *os.File, started chan<- error) {
	runtime.LockOSThread()                             // for good, so that no other goroutine gets this thread
	_ = unix.Prctl(unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0) // the process reports the outcome
	pidfd := -1
	p.cmd = exec.Command("/proc/self/exe", argument)
	p.cmd.Args[0] = os.Args[0]
	p.cmd.Env = append(os.Environ(), envProcess+"=1")
	p.cmd.Dir = "/"
	p.cmd.ExtraFiles = []*os.File{socket}
	p.cmd.Stderr = os.Stderr
	if p.options.Stderr != nil {
		p.cmd.Stderr = p.options.Stderr
	}
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL, PidFD: &pidfd}
	err := p.cmd.Start()
	_ = socket.Close()
	if err != nil {
		started <- err
		return
	}
	p.pidfd = os.NewFile(uintptr(pidfd), "gate process")
	started <- nil
	_ = p.cmd.Wait()
	p.control.close(errors.New(p.cmd.ProcessState.String()))
	close(p.exited)
}

// handle answers the process's calls.
func (p *Process) handle(ctx context.Context, r request) (reply, error) {
	if r.Op == opConfirm {
		return reply{}, p.options.Confirm(ctx, r.Hello, r.Node)
	}
	found, _ := p.arrays.Load(r.ID)
	a, isOpen := found.(*Array)
	switch {
	case isOpen && r.Op == opRecordDrop:
		return reply{Outcome: a.options.Drop(ctx, r.Gate, r.Cause)}, nil
	case isOpen && r.Op == opRecordMark:
		return reply{Outcome: a.options.Mark(ctx)}, nil
	}
	return reply{}, fmt.Errorf("array %d cannot answer %q", r.ID, r.Op)
}

// Report returns the protections that the process obtained.
func (p *Process) Report() Report { return p.report }

// Handle returns a pidfd of the process for [TearDown]. It is valid until Close.
func (p *Process) Handle() *os.File { return p.pidfd }

// Done is closed when the process is lost. All its terms must then end. A process that is stopped, or that cannot
// finish exiting, shows only in calls that do not return.
func (p *Process) Done() <-chan struct{} { return p.control.ctx.Done() }

// Err returns nil until Done is closed, and then an error that matches ErrLost.
func (p *Process) Err() error { return context.Cause(p.control.ctx) }

// Serve makes the process accept sessions from other nodes, and lets it dial them. Call it again after any change of n.
// Sessions go on, unless the other node's certificate has been revoked. New credentials take effect even if an address
// cannot be used.
func (p *Process) Serve(ctx context.Context, n Network) error {
	_, err := p.control.call(ctx, p.serving, request{Op: opServe, Network: n})
	return err
}

// Close kills the process, which has nothing to save, and waits until it has exited. A hung disk can prevent that.
func (p *Process) Close(ctx context.Context) error {
	p.control.close(errors.New("it was closed"))
	_ = p.cmd.Process.Kill() // it may have exited
	_ = p.pidfd.Close()
	select {
	case <-p.exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the gate process has not exited: %w", context.Cause(ctx))
	}
}
