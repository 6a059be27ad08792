package hook

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"lunar/appliance/internal/webproxy"
)

// gracePeriod is the time that a supervisor may take beyond the hook's limits.
const gracePeriod = 10 * time.Second

// Keeper controls the supervisor process of a running hook. It is not safe for concurrent use.
type Keeper struct {
	path  string // of the record
	spec  Spec
	cmd   *exec.Cmd
	in    *os.File // the supervisor's standard input
	out   *os.File
	lines *bufio.Reader
}

// Start runs the before step. If that fails (ErrBefore) or the supervisor does, the after step has
// run too. dir is private to the daemon, and the same as for Recover. The end of ctx cancels Start.
func Start(ctx context.Context, dir string, s Spec, j Job) (*Keeper, error) {
	k, err := launch(dir, s, j)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = k.in.Close() }) // looks like the daemon's death
	defer stop()
	t, err := k.read(2*s.Limit + gracePeriod)
	switch {
	case err == nil && t.Ready && ctx.Err() == nil:
		return k, nil
	case err == nil && t.Before != "":
		err = fmt.Errorf("%w: %s%s", ErrBefore, t.Before, afterSuffix(t.After))
	case err == nil:
		err = ctx.Err()
	}
	return nil, fmt.Errorf("hook of %s: %w", j.Image, errors.Join(err, k.wait(context.WithoutCancel(ctx), s.Limit)))
}

// launch records a hook and starts its supervisor.
func launch(dir string, s Spec, j Job) (*Keeper, error) {
	if err := s.Validate(); err != nil {
		return nil, fmt.Errorf("hook of %s: %w", j.Image, err)
	}
	r := &hookRecord{Spec: s, Job: j, Since: time.Now().UTC()}
	path, err := r.write(dir)
	if err != nil {
		return nil, fmt.Errorf("hook of %s: %w", j.Image, err)
	}
	k, err := spawn(path, modeRun, s)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("hook of %s: %w", j.Image, err), removeRecord(path))
	}
	return k, nil
}

// afterSuffix formats the after step's error, if any, to follow that of the before step.
func afterSuffix(afterError string) string {
	if afterError == "" {
		return ""
	}
	return "; afterwards: " + afterError
}

// spawn starts a supervisor.
func spawn(path, mode string, s Spec) (*Keeper, error) {
	in, order, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	out, answer, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, in.Close(), order.Close())
	}
	k := &Keeper{path: path, spec: s, in: order, out: out, lines: bufio.NewReader(out)}
	k.cmd = exec.Command("/proc/self/exe", Argument, path)
	k.cmd.Args[0] = os.Args[0]
	k.cmd.Env = append(webproxy.Environ(), modeVariable+"="+mode)
	k.cmd.Stdin, k.cmd.Stdout, k.cmd.Stderr = in, answer, os.Stderr
	k.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = k.cmd.Start()
	err = errors.Join(err, in.Close(), answer.Close())
	if err != nil {
		_, _ = order.Close(), out.Close()
		return nil, err
	}
	return k, nil
}

// read returns the supervisor's next report.
func (k *Keeper) read(limit time.Duration) (t supervisorReport, err error) {
	if err = k.out.SetReadDeadline(time.Now().Add(limit)); err != nil {
		return t, err
	}
	line, err := k.lines.ReadBytes('\n')
	if err != nil {
		return t, fmt.Errorf("the hook's process did not respond: %w", err)
	}
	err = json.Unmarshal(line, &t)
	return t, err
}

// End runs the after step and waits for it, even if ctx ends. ErrLate means that the application
// may have resumed before the snapshot. ErrAfter means that the snapshot is consistent, but the
// application may still be paused.
func (k *Keeper) End(ctx context.Context, taken bool) error {
	order := byte(messageFailed)
	if taken {
		order = messageTaken
	}
	_, _ = k.in.Write([]byte{order}) // if it has exited, its report or wait gives the cause
	t, err := k.read(2*k.spec.Limit + gracePeriod)
	err = errors.Join(err, k.wait(context.WithoutCancel(ctx), k.spec.Limit))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrLate, err)
	}
	return t.err()
}

func (t supervisorReport) err() error {
	var errs []error
	if t.Late != "" {
		errs = append(errs, fmt.Errorf("%w: %s", ErrLate, t.Late))
	}
	if t.After != "" {
		errs = append(errs, fmt.Errorf("%w: %s", ErrAfter, t.After))
	}
	return errors.Join(errs...)
}

// wait waits for the supervisor to exit. If it failed or was killed, a new one finishes the hook.
func (k *Keeper) wait(ctx context.Context, limit time.Duration) error {
	_ = k.in.Close()
	kill := time.AfterFunc(3*limit+gracePeriod, func() { _ = k.cmd.Process.Kill() })
	err := k.cmd.Wait()
	kill.Stop()
	_ = k.out.Close()
	if err == nil {
		return k.removeIfDone()
	}
	_, afterError, again := recoverOne(ctx, k.path)
	if afterError != "" {
		err = fmt.Errorf("%w; %s", err, afterError)
	}
	return errors.Join(fmt.Errorf("the hook's process: %w", err), again)
}

// Leave replaces End: it lets the supervisor finish alone, as if the daemon had died.
func (k *Keeper) Leave() error {
	return errors.Join(k.in.Close(), k.out.Close(), k.cmd.Process.Release())
}

// Limit returns the longest time that End, or the snapshot, may take.
func (k *Keeper) Limit() time.Duration { return 2*k.spec.Limit + gracePeriod }

// removeIfDone removes the record if its after step has run.
func (k *Keeper) removeIfDone() error {
	r, err := readRecord(k.path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err == nil && r.Done:
		return removeRecord(k.path)
	}
	return err
}

// Recovered describes a hook whose daemon died before it ended.
type Recovered struct {
	Job   Job
	Since time.Time
	Err   error // error of the after step
}

// Recover finishes the hooks that an earlier daemon began, concurrently and within their limits,
// and calls each for every one. If ctx ends, the supervisors continue alone.
func Recover(ctx context.Context, dir string, each func(Recovered)) error {
	paths, err := filepath.Glob(filepath.Join(dir, "*"+recordSuffix))
	if err != nil || len(paths) == 0 {
		return err
	}
	results := make(chan Recovered, len(paths))
	for _, path := range paths {
		go func() {
			r, afterError, err := recoverOne(ctx, path)
			if afterError != "" {
				err = errors.Join(err, fmt.Errorf("%w: %s", ErrAfter, afterError))
			}
			results <- Recovered{r.Job, r.Since, err}
		}()
	}
	for range paths {
		each(<-results)
	}
	return nil
}

// recoverOne starts a supervisor to finish the hook at path. afterError is the after step's error.
func recoverOne(ctx context.Context, path string) (r hookRecord, afterError string, err error) {
	known, err := readRecord(path)
	if errors.Is(err, os.ErrNotExist) {
		return r, "", nil
	}
	if err != nil {
		return r, "", err
	}
	k, err := spawn(path, modeRecover, known.Spec)
	if err != nil {
		return *known, "", err
	}
	defer func() {
		_ = k.in.Close()
		_ = k.out.Close()
	}()
	stop := context.AfterFunc(ctx, func() { _ = k.out.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	t, err := k.read(6*known.Spec.Limit + gracePeriod)
	if ctx.Err() != nil {
		return *known, "", errors.Join(ctx.Err(), k.cmd.Process.Release())
	}
	if errors.Is(err, io.EOF) { // finished already
		err = nil
	}
	return *known, t.After, errors.Join(err, k.cmd.Wait())
}
