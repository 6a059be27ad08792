package rootcmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"time"
)

// killDelay bounds the wait for the service to confirm that it has killed a command.
const killDelay = pipeDelay + 2*time.Second

// ErrNoResult means that the service has not answered, so the command may or may not have started.
var ErrNoResult = errors.New("no result from the service")

// Command is a program and its input.
type Command struct {
	Args  []string `json:"args"`          // the program and its arguments
	Env   []string `json:"env,omitempty"` // added to the caller's environment
	Stdin string   `json:"stdin,omitempty"`
	// AllowBackground lets processes outlive a command that exits by itself. Otherwise the command fails if a process
	// keeps its output open, and all processes of a failed command are killed.
	AllowBackground bool `json:"allowBackground,omitempty"`
	// LogFailure makes the service write the output of a failed command to the journal of its own unit.
	LogFailure bool `json:"logFailure,omitempty"`
}

// NoStatus is the status of a command that was not started, was killed, or whose result was lost.
const NoStatus = -1

// Result describes a command that has ended.
type Result struct {
	Status int    // the exit status, or NoStatus
	Output string // the end of standard output and standard error
}

// Runner runs commands. The zero value runs them as child processes.
type Runner struct {
	Socket string // of the service
}

// Run runs c, and returns a nil error only if c has exited with status 0. The command and its children are killed
// when ctx ends, and after five minutes at the latest. Errors quote neither the arguments nor the input.
func (r Runner) Run(ctx context.Context, c Command) (Result, error) {
	return r.submit(ctx, request{Command: c})
}

// Find checks that Run could start the program, without starting it.
func (r Runner) Find(ctx context.Context, program string) error {
	_, err := r.submit(ctx, request{Command: Command{Args: []string{program}}, FindOnly: true})
	return err
}

func (r Runner) submit(ctx context.Context, q request) (Result, error) {
	ctx, cancel := context.WithTimeout(ctx, maxTimeout)
	defer cancel()
	if r.Socket == "" {
		return q.execute(ctx).result()
	}
	deadline, _ := ctx.Deadline()
	q.Timeout = time.Until(deadline)
	q.Env = slices.Concat(os.Environ(), q.Env)
	if path, err := exec.LookPath(q.Args[0]); err == nil { // the service may have another PATH
		q.Args = slices.Concat([]string{path}, q.Args[1:])
	}
	answer, err := r.call(ctx, &q)
	if err != nil {
		return Result{Status: NoStatus}, fmt.Errorf("%w at %s: %w", ErrNoResult, r.Socket, err)
	}
	return answer.result()
}

// call sends a request and waits for the reply, also for a short time after ctx has ended.
func (r Runner) call(ctx context.Context, q *request) (reply, error) {
	message, err := json.Marshal(q)
	if err != nil {
		return reply{}, err
	}
	if len(message) > maxMessage {
		return reply{}, fmt.Errorf("the command and its environment exceed %d bytes", maxMessage)
	}
	conn, err := new(net.Dialer).DialUnix(ctx, "unixpacket", nil, &net.UnixAddr{Name: r.Socket})
	if err != nil {
		return reply{}, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() {
		_ = conn.CloseWrite()
		_ = conn.SetDeadline(time.Now().Add(killDelay))
	})()
	if _, err := conn.Write(message); err != nil {
		return reply{}, err
	}
	buffer := make([]byte, maxMessage)
	n, err := conn.Read(buffer)
	if errors.Is(err, io.EOF) {
		return reply{}, errors.New("the connection was closed")
	}
	if err != nil {
		return reply{}, err
	}
	answer, err := parseReply(buffer[:n])
	if answer.Killed { // systemd closes the connection after it has killed the control group
		_ = conn.SetDeadline(time.Now().Add(killDelay))
		_, _ = conn.Read(buffer)
	}
	return answer, err
}
