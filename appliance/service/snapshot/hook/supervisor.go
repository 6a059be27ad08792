package hook

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Argument is a supervisor's first argument. The second is the path of its record.
const Argument = "hook-keeper"

// The environment variable that selects a supervisor's mode, and its values.
const (
	modeVariable = "LUNAR_HOOK_KEEPER"
	modeRun      = "run"
	modeRecover  = "recover" // finish the hook of another supervisor
)

// supervisorReport is a line from the supervisor to the daemon. Its strings are error messages.
type supervisorReport struct {
	Ready  bool    `json:"ready,omitempty"` // the before step succeeded
	Before string  `json:"before,omitempty"`
	Late   string  `json:"late,omitempty"`
	After  string  `json:"after,omitempty"`
	Steps  [2]Step `json:"steps,omitzero"` // before and after
}

// Main runs the supervisor and exits if this process was started as one. Otherwise it returns.
func Main() {
	mode := os.Getenv(modeVariable)
	if len(os.Args) != 3 || os.Args[1] != Argument || mode == "" {
		return
	}
	_ = os.Unsetenv(modeVariable)
	// These signals are meant for the daemon. They are caught rather than ignored, because the
	// commands would inherit ignoring them.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE)
	if err := supervise(os.Args[2], mode); err != nil {
		fmt.Fprintln(os.Stderr, "hook:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func supervise(path, mode string) error {
	r, err := readRecord(path)
	if mode == modeRecover && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	held, err := lockRecord(path, 4*r.Spec.Limit)
	if err != nil {
		return err
	}
	defer func() { _ = held.Close() }()
	if mode == modeRecover {
		return finishAbandoned(path)
	}
	return r.run(path)
}

// finishAbandoned runs the after step if the previous supervisor has not.
func finishAbandoned(path string) error {
	r, err := readRecord(path) // again: the previous holder of the lock may have changed it
	if errors.Is(err, fs.ErrNotExist) {
		return os.Remove(path + ".lock")
	}
	if err != nil {
		return err
	}
	if !r.Done {
		r.AfterError = r.resume(resultUnknown).errorText()
	}
	return errors.Join(sendReport(supervisorReport{After: r.AfterError}), removeRecord(path))
}

// run runs the before step, waits for the snapshot, and runs the after step.
func (r *hookRecord) run(path string) error {
	before := r.quiesce()
	out := supervisorReport{Before: before.errorText()}
	result := resultFailed
	if out.Before == "" {
		_ = sendReport(supervisorReport{Ready: true})
		if result = awaitResult(r.Spec.Limit); result == "" {
			result = resultUnknown
			out.Late = fmt.Sprintf("the paused workload was resumed after %v", r.Spec.Limit)
		}
	}
	after := r.resume(result)
	out.After = after.errorText()
	out.Steps = [2]Step{before, after}
	frozen, thawed := before.FileSystems, after.FileSystems
	if out.Before == "" && out.After == "" && thawed != frozen && r.Spec.Agent != "" {
		out.Late = fmt.Sprintf("of %d file systems that the guest had frozen, %d were still frozen", frozen, thawed)
	}
	if sendReport(out) != nil || result == resultUnknown && out.Late == "" { // the daemon is gone
		r.Done, r.AfterError = true, out.After
		return r.replace(path)
	}
	return removeRecord(path)
}

func sendReport(t supervisorReport) error { return json.NewEncoder(os.Stdout).Encode(t) }

// awaitResult waits for the snapshot's outcome. It returns resultUnknown if the daemon is gone, and
// "" after limit.
func awaitResult(limit time.Duration) string {
	until := time.Now().Add(limit)
	for {
		left := time.Until(until)
		if left <= 0 {
			return ""
		}
		n, err := unix.Poll([]unix.PollFd{{Fd: 0, Events: unix.POLLIN}}, int(left/time.Millisecond)+1)
		if n == 0 || errors.Is(err, unix.EINTR) {
			continue
		}
		var order [1]byte
		switch n, err := unix.Read(0, order[:]); {
		case errors.Is(err, unix.EINTR):
			continue
		case n != 1 || err != nil:
			return resultUnknown
		}
		if order[0] == messageTaken {
			return resultTaken
		}
		return resultFailed
	}
}

// The bytes by which the daemon sends the snapshot's outcome.
const (
	messageTaken  = 't'
	messageFailed = 'f'
)
