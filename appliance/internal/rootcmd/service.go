package rootcmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// requestLimit bounds the wait for the request.
const requestLimit = 30 * time.Second

var (
	errAbandoned = errors.New("the client has given up, so the command was not started")
	errKilled    = errors.New("the command has failed or was cancelled")
)

// Serve answers the request on an accepted connection. After an error, the caller must have all remaining processes
// of the command killed. The error quotes nothing of the command, which may hold secrets.
func Serve(ctx context.Context, conn *net.UnixConn) error {
	buffer := make([]byte, maxMessage)
	_ = conn.SetReadDeadline(time.Now().Add(requestLimit))
	n, err := conn.Read(buffer)
	if err != nil {
		return err
	}
	q, err := parseRequest(buffer[:n])
	if err != nil {
		return err
	}
	// A request stays queued while systemd is busy. A fence agent that started after the client had given up could
	// power off a node that has returned in the meantime.
	if hasHungUp(conn) {
		return errAbandoned
	}
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	_ = conn.SetReadDeadline(time.Time{})
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		_, _ = conn.Read(buffer) // the client sends nothing more
		cancel()
	}()
	r := q.execute(ctx)
	_ = conn.SetReadDeadline(time.Now())
	<-watched

	message, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if q.LogFailure && r.Failure != "" {
		_, _ = fmt.Fprintf(os.Stderr, "%s; output:\n%s\n", r.Failure, r.Output)
	}
	_, _ = conn.Write(message) // fails if the client has died
	if r.Killed {
		return errKilled
	}
	return nil
}

// hasHungUp reports whether the client has closed its side of the connection.
func hasHungUp(conn *net.UnixConn) bool {
	raw, err := conn.SyscallConn()
	if err != nil {
		return true
	}
	var peekErr error
	err = raw.Control(func(fd uintptr) {
		_, _, peekErr = unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_PEEK|unix.MSG_DONTWAIT)
	})
	return err != nil || !errors.Is(peekErr, unix.EAGAIN)
}
