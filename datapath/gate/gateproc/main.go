package gateproc

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
)

// argument identifies the process in a process list. The variable envProcess makes a process the gate process.
const (
	argument   = "gates"
	envProcess = "LUNAR_GATES"
)

// fdControl is the descriptor of the control socket.
const fdControl = 3

// Main runs the gate process and never returns if [Start] created this process. Otherwise it returns at once. Call it
// before anything else in main.
func Main() {
	if len(os.Args) != 2 || os.Args[1] != argument || os.Getenv(envProcess) == "" {
		return
	}
	// Signals from terminals and service managers are meant for lunard, which needs its legs to unmount.
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGPIPE, syscall.SIGTSTP,
		syscall.SIGTTOU)
	conn, err := takeSocket(os.NewFile(fdControl, "control"))
	if err != nil {
		fmt.Fprintln(os.Stderr, "the gate process has no control socket:", err)
		os.Exit(1)
	}
	slog.SetDefault(slog.New(slog.NewTextHandler(newLogQueue(os.Stderr), nil)).With("process", argument))
	s := newServer(newControlSocket(conn))
	s.lunard.serve(s.handle)
	os.Exit(0)
}

// maxQueuedLines bounds the log lines that wait.
const maxQueuedLines = 256

// logQueue drops lines instead of waiting. The reader of the log may itself be waiting for a leg, to free memory.
type logQueue struct {
	lines   chan []byte
	dropped atomic.Uint64
}

func newLogQueue(w io.Writer) *logQueue {
	q := &logQueue{lines: make(chan []byte, maxQueuedLines)}
	go func() {
		for line := range q.lines {
			_, _ = w.Write(line)
			if n := q.dropped.Swap(0); n > 0 {
				slog.New(slog.NewTextHandler(w, nil)).Warn("log lines were dropped", "process", argument, "lines", n)
			}
		}
	}()
	return q
}

func (q *logQueue) Write(line []byte) (int, error) {
	select {
	case q.lines <- bytes.Clone(line):
	default:
		q.dropped.Add(1)
	}
	return len(line), nil
}
