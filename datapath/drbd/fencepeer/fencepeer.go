// Package fencepeer is the helper that the kernel starts at DRBD's events. Any program that imports the package
// becomes the helper when it is started as Name. The helper passes fence-peer to the socket beside it, and ignores
// other events.
//
// I/O is frozen while the helper runs, and most of lunard's start is the initialization of packages. So the helper runs
// in init, and imports only what lets it run before the large packages: Go initializes them in the order of their paths,
// as soon as their imports are ready.
package fencepeer

import (
	"os"
	"syscall"
)

// Name is the name under which the kernel starts the helper.
const Name = "lunar-drbd-helper"

// The helper sends the resource's name and a line break to the socket. The only positive answer is AnswerOutdated.
const (
	SocketName     = "helper.sock"
	AnswerOutdated = "outdated\n"
)

// waitSeconds bounds each wait for the socket.
const waitSeconds = 300

// The exit codes for fence-peer. After exitRefused DRBD stays frozen and does not ask again.
const (
	exitRefused  = 1
	exitOutdated = 4
)

func init() {
	if len(os.Args) == 0 {
		return
	}
	path := os.Args[0]
	if at := len(path) - len(Name); at > 0 && path[at-1:] == "/"+Name {
		os.Exit(run(path[:at]+SocketName, os.Args[1:]))
	}
}

// run returns the exit code for the event and, for fence-peer, the resource's name.
func run(socket string, args []string) int {
	switch {
	case len(args) == 0 || args[0] != "fence-peer":
		return 0
	case len(args) > 1 && ask(socket, args[1]+"\n") == AnswerOutdated:
		return exitOutdated
	}
	return exitRefused
}

// ask returns the socket's answer, or "" after an error.
func ask(socket, question string) string {
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return ""
	}
	conn := os.NewFile(uintptr(fd), socket) // it repeats a call that a signal has interrupted
	defer func() { _ = conn.Close() }()
	limit := &syscall.Timeval{Sec: waitSeconds}
	if syscall.SetsockoptTimeval(fd, syscall.SOL_SOCKET, syscall.SO_SNDTIMEO, limit) != nil ||
		syscall.SetsockoptTimeval(fd, syscall.SOL_SOCKET, syscall.SO_RCVTIMEO, limit) != nil ||
		syscall.Connect(fd, &syscall.SockaddrUnix{Name: socket}) != nil {
		return ""
	}
	if _, err := conn.WriteString(question); err != nil {
		return ""
	}
	answer := make([]byte, len(AnswerOutdated)+1)
	n, _ := conn.Read(answer) // the answer is one short write
	return string(answer[:n])
}
