package destination

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/secret"
	"lunar/internal/ioflusher"
)

// Bounds of what is kept of a program's output, and of the wait for its pipes after its end.
const (
	maxListing = 256 << 20
	maxMessage = 1024
	pipeSize   = 64 << 10
	pipeDelay  = 30 * time.Second
)

// helperProgram runs restic or rclone.
type helperProgram struct {
	name    string
	env     []string
	options Options
	named   *Connection // nil unless it serves a named destination
}

func checkInstalled(name string) error {
	if _, err := exec.LookPath(name); err != nil {
		return api.Errorf(api.Unavailable, "%s is not installed on this node", name).WithHint("apt install %s", name).
			WithReason(api.NotInstalled)
	}
	return nil
}

func newProgram(name string, o Options) (*helperProgram, error) {
	if err := checkInstalled(name); err != nil {
		return nil, err
	}
	env, err := environment(o)
	if err != nil {
		return nil, err
	}
	return &helperProgram{name: name, env: env, options: o}, os.MkdirAll(o.Home, 0o700)
}

// tailBuffer keeps the end of what is written to it, or of what came up to a fullMessage. It drops the stack that
// restic prints after a cause.
type tailBuffer struct {
	text []byte
	full bool
}

// stackFrame matches the two lines of a call in the stack of a Go program.
var stackFrame = regexp.MustCompile(`(?m)^\S+(\(.*\))?\n\t\S+\.(go|s):\d+.*\n`)

// Write implements io.Writer.
func (b *tailBuffer) Write(p []byte) (int, error) {
	if b.full {
		return len(p), nil
	}
	b.text = stackFrame.ReplaceAll(append(b.text, p...), nil)
	if at := fullMessage.FindIndex(b.text); at != nil {
		b.text, b.full = b.text[:at[1]], true
	}
	b.text = b.text[max(0, len(b.text)-maxMessage):]
	return len(p), nil
}

// helperProcess is a running program.
type helperProcess struct {
	program *helperProgram
	kill    context.CancelFunc
	ended   chan struct{}
	err     error // set before ended is closed
}

// start runs the program, and closes its end of a pipe afterwards. The caller must call stop.
func (p *helperProgram) start(ctx context.Context, stdin io.Reader, stdout io.Writer, pipe io.Closer, args []string) *helperProcess {
	ctx, kill := context.WithCancel(ctx)
	process := &helperProcess{program: p, kill: kill, ended: make(chan struct{})}
	var stderr tailBuffer
	cmd := exec.CommandContext(ctx, p.name, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Env, cmd.Dir = stdin, stdout, &stderr, p.env, p.options.Home
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // with its ssh
	cmd.WaitDelay = pipeDelay
	go func() {
		runtime.LockOSThread() // Pdeathsig requires the thread to outlive the program
		defer runtime.UnlockOSThread()
		err := ioflusher.StartWithout(cmd)
		if err == nil {
			err = cmd.Wait()
		}
		if err != nil {
			process.err = p.explain(ctx, args[0], err, string(stderr.text))
		}
		close(process.ended)
		_ = pipe.Close()
	}()
	return process
}

var urlPassword = regexp.MustCompile(`(://[^/@:\s]*):[^/@\s]*@`)

// fullMessage matches what restic and rclone print when the destination has no room.
var fullMessage = regexp.MustCompile(`no space left( on device)?|quota exceeded|too big for remaining disk space`)

func (p *helperProgram) explain(ctx context.Context, verb string, err error, output string) error {
	output = urlPassword.ReplaceAllString(strings.Join(strings.Fields(output), " "), "$1:***@")
	if fullMessage.MatchString(output) {
		return fullError(p.options.Location, p.hideSecrets(output))
	}
	failure := api.Errorf(api.Unavailable, "destination %s: %s %s: %v: %s",
		p.options.Location, p.name, verb, err, p.hideSecrets(output)).
		WithHint("check that it exists, and %s", settingsOf(p.name, p.options))
	if p.named != nil {
		if cause := p.named.Diagnose(output); cause != nil {
			return accessError{p.options.prefixed(cause)}
		}
		failure.Hint = testHint(p.options.Location)
	}
	exit, ok := errors.AsType[*exec.ExitError](err)
	if ok && exit.Exited() && !accessMessage.MatchString(output) && p.reportsLoss(ctx, output) {
		return failure
	}
	return accessError{failure}
}

// lossMessage matches what restic and rclone print when stored bytes are wrong or missing. They notice that before
// our checksum can. Every other failure says nothing about the file: a server has countless ways to fail, and a
// message that is not listed here must not condemn a backup.
var lossMessage = regexp.MustCompile(`(?i)ciphertext verification failed|invalid hash|hash does not match|` +
	`(invalid|wrong) data returned|not found in (repository|index)|file is too short|failed to authenticate decrypted|` +
	`restic-file-too-short|partial out of bounds read|/data/\w+/\w+: no such file|` +
	`<data/\w+>.*(does not exist|object doesn't exist|object not found)`)

// shortPackMessage matches what restic prints for a pack that ends early. From a server, that may be a lost connection.
var shortPackMessage = regexp.MustCompile(`<data/\w+>.*\bEOF\b`)

func (p *helperProgram) reportsLoss(ctx context.Context, output string) bool {
	switch folder := p.options.LocalFolder(); {
	case lossMessage.MatchString(output):
		return true
	case folder == "":
		return false
	case shortPackMessage.MatchString(output):
		return true
	default:
		return strings.Contains(output, "input/output error") && isOnLocalDisk(ctx, folder, p.options.Timeout)
	}
}

// isOnLocalDisk reports whether a folder can be opened, and is on none of remoteFileSystems.
func isOnLocalDisk(ctx context.Context, folder string, timeout time.Duration) bool {
	s, err := openFolder(ctx, folder, timeout)
	if err != nil {
		return false
	}
	defer s.Close() //nolint:contextcheck // it has its own timeout, and must run after ctx has ended
	return !s.remote
}

// secretVariable matches the assignment of a credential. A very short value would hide common words.
var secretVariable = regexp.MustCompile(`^\w*(?:PASS|PASSWORD|SECRET|KEY|TOKEN|SAS)2?=(.{8,})$`)

// hideSecrets removes the credentials that the program was given from what it has printed.
func (p *helperProgram) hideSecrets(output string) string {
	var secrets []string
	for _, assignment := range p.env {
		if m := secretVariable.FindStringSubmatch(assignment); m != nil {
			secrets = append(secrets, m[1])
		}
	}
	return secret.Hide(output, secrets...)
}

// accessMessage matches what restic and rclone print when they are refused, throttled or cut off.
var accessMessage = regexp.MustCompile(`(?i)permission denied|not permitted|access ?denied|forbidden|unauthorized|` +
	`too many (requests|open files)|slow ?down|rate ?limit|service ?unavailable|bad gateway|InvalidObjectState|` +
	`timeout|timed out|deadline exceeded|connection (refused|reset|lost)|out of memory|cannot allocate`)

// stop kills the program. It does not wait for one that hangs in the kernel.
func (p *helperProcess) stop() {
	p.kill()
	select {
	case <-p.ended:
	case <-time.After(cancelGrace):
	}
}

// wait returns the result of the program.
func (p *helperProcess) wait(ctx context.Context) error {
	select {
	case <-p.ended:
		if ctx.Err() == nil {
			return p.err
		}
	case <-ctx.Done():
	case <-time.After(p.program.options.Timeout):
		return stalledError(p.program.options.Location, p.program.options.Timeout)
	}
	return context.Cause(ctx)
}

// transfer runs one read or write on the program's pipe, and explains its failure.
func (p *helperProcess) transfer(ctx context.Context, pipe *os.File, move func([]byte) (int, error), buf []byte) (int, error) {
	o := &p.program.options
	_ = pipe.SetDeadline(time.Now().Add(o.Timeout))
	defer context.AfterFunc(ctx, func() { _ = pipe.SetDeadline(time.Now()) })()
	n, err := move(buf)
	switch {
	case err == nil:
		return n, nil
	case errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() == nil:
		return n, stalledError(o.Location, o.Timeout)
	}
	if failed := p.wait(ctx); failed != nil {
		return n, failed
	}
	return n, err
}

// stream returns the program's output. It ends with io.EOF only if the program succeeds.
func (p *helperProgram) stream(ctx context.Context, args ...string) (io.ReadCloser, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, accessError{err}
	}
	process := p.start(ctx, nil, w, w, args)
	read := func(buf []byte) (int, error) { return process.transfer(ctx, r, r.Read, buf) }
	return &storeReader{bufio.NewReaderSize(readFunc(read), pipeSize), func() error { process.stop(); return r.Close() }}, nil
}

// output runs the program and returns what it prints.
func (p *helperProgram) output(ctx context.Context, args ...string) ([]byte, error) {
	r, err := p.stream(ctx, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	return io.ReadAll(io.LimitReader(r, maxListing))
}

// silentLimit bounds commands that move much data and print nothing.
const silentLimit = 12 * time.Hour

// runSilent runs such a command.
func (p *helperProgram) runSilent(ctx context.Context, args ...string) error {
	slow := *p
	slow.options.Timeout = max(silentLimit, p.options.Timeout)
	_, err := slow.output(ctx, args...)
	return err
}

// feed runs the program with c as its input, and returns the end of what it prints.
func (p *helperProgram) feed(ctx context.Context, c Content, args ...string) ([]byte, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	var stdout tailBuffer
	process := p.start(ctx, r, &stdout, r, args)
	defer func() { process.stop(); _ = w.Close() }() // in this order, or it would store half a file
	for left := c.Size(); left > 0; {
		chunk, err := c.Next()
		if err != nil {
			return nil, err
		}
		for part := range slices.Chunk(chunk, pipeSize) {
			if _, err := process.transfer(ctx, w, w.Write, part); err != nil {
				return nil, err
			}
		}
		left -= int64(len(chunk))
	}
	if err := errors.Join(w.Close(), process.wait(ctx)); err != nil {
		return nil, err
	}
	return stdout.text, nil
}
