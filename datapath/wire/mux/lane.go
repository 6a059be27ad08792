package mux

import (
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
)

// lane is an I/O thread: a ring, or its stand-in in the simulation.
type lane interface {
	Post(fn func()) error
	AddPending(n int)
	// attach returns a socket for c, which the caller closes afterwards. Called on the lane.
	attach(c net.Conn) (socket, error)
}

// socket is a uring.Socket whose Close resets the connection.
type socket interface {
	Recv(p, rest []byte, done func(n int, err error))
	Send(bufs [][]byte, done func(err error))
	Close(closed func())
	// peerHasClosed reports whether the peer has ended the connection, even if data is still unread.
	peerHasClosed() bool
}

type ringLane struct{ *uring.Ring }

func lanesOf(engine *uring.Engine) []lane {
	lanes := make([]lane, engine.Rings())
	for i := range lanes {
		lanes[i] = ringLane{engine.Ring(i)}
	}
	return lanes
}

func (l ringLane) attach(c net.Conn) (socket, error) {
	fd, err := duplicate(c)
	if err != nil {
		return nil, err
	}
	if err := unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	s, err := l.Attach(fd)
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return &ringSocket{Socket: s, poll: unix.PollFd{Fd: int32(fd), Events: unix.POLLRDHUP}}, nil
}

func duplicate(c net.Conn) (fd int, err error) {
	conn, ok := c.(syscall.Conn)
	if !ok {
		return 0, fmt.Errorf("mux: a %T has no descriptor: %w", c, unix.ENOTSOCK)
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	closed := raw.Control(func(own uintptr) { fd, err = unix.FcntlInt(own, unix.F_DUPFD_CLOEXEC, 0) })
	return fd, errors.Join(closed, err)
}

type ringSocket struct {
	*uring.Socket
	poll unix.PollFd
}

func (s *ringSocket) peerHasClosed() bool {
	var noWait unix.Timespec
	// The system call is raw because it never blocks.
	_, _, errno := syscall.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(&s.poll)), 1, uintptr(unsafe.Pointer(&noWait)), 0, 0, 0)
	return errno == 0 && s.poll.Revents != 0 // a signal interrupts only a poll that has found nothing
}

// postRetry is the delay before another post to a lane whose mailbox is full.
const postRetry = time.Millisecond

// post runs fn on the lane, and does not block. Posts may overtake each other. It returns false if the engine has
// closed.
func post(l lane, fn func()) bool {
	err := l.Post(fn)
	if errors.Is(err, uring.ErrQueueFull) {
		time.AfterFunc(postRetry, func() { post(l, fn) })
		return true
	}
	return err == nil
}

// runOn runs fn on the lane and waits for it. Not called on lanes.
func runOn(l lane, fn func() error) error {
	done := make(chan error, 1)
	if !post(l, func() { done <- fn() }) {
		return uring.ErrClosed
	}
	return <-done
}

// after runs fn on the lane after a delay.
func after(l lane, delay time.Duration, fn func()) *time.Timer {
	return time.AfterFunc(delay, func() { post(l, fn) })
}
