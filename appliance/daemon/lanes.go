package daemon

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/iscsi"
)

// The target shares out the pool only if it can ask for its size.
var _ iscsi.SizedBuffers = (*uring.Pool)(nil)

// ringLane adapts a ring to iscsi.Lane. Only Attach needs a wrapper, because it must return an
// interface, and a nil one on failure.
type ringLane struct{ *uring.Ring }

// Attach implements iscsi.Lane.
func (l ringLane) Attach(fd int) (iscsi.Socket, error) {
	s, err := l.Ring.Attach(fd)
	if err != nil {
		return nil, err
	}
	return ringSocket{s, int32(fd)}, nil
}

// ringSocket adapts a ring's socket to iscsi.Socket. It wraps Pages as ringLane wraps Attach.
type ringSocket struct {
	*uring.Socket
	fd int32
}

// HungUp implements iscsi.HangupSocket.
func (s ringSocket) HungUp() bool {
	fds := [1]unix.PollFd{{Fd: s.fd, Events: unix.POLLRDHUP}}
	_, _ = unix.Poll(fds[:], 0) // an error leaves Revents 0
	return fds[0].Revents&(unix.POLLRDHUP|unix.POLLHUP) != 0
}

// Pages implements iscsi.Socket.
func (s ringSocket) Pages(n int) (iscsi.Pages, error) {
	p, err := s.Socket.Pages(int64(n))
	if err != nil {
		return nil, err
	}
	return p, nil
}

func lanes(e *uring.Engine) []iscsi.Lane {
	out := make([]iscsi.Lane, e.Rings())
	for i := range out {
		out[i] = ringLane{e.Ring(i)}
	}
	return out
}

// pingLanes returns an error unless every ring runs a callback within the given time.
func pingLanes(ctx context.Context, e *uring.Engine, within time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	answers := make(chan struct{}, e.Rings())
	for i := range e.Rings() {
		if err := e.Ring(i).Post(func() { answers <- struct{}{} }); err != nil {
			return fmt.Errorf("lane %d: %w", i, err)
		}
	}
	for n := range e.Rings() {
		select {
		case <-answers:
		case <-ctx.Done():
			return fmt.Errorf("only %d of %d lanes answered within %v", n, e.Rings(), within)
		}
	}
	return nil
}

// post runs fn on a lane.
func (d *Daemon) post(lane int, fn func()) error { return d.engine.Ring(lane).Post(fn) }
