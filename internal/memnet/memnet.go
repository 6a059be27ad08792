// Package memnet has stream connections in memory, for tests on the fake clock of testing/synctest, which stands
// still while a goroutine waits for a socket. Unlike net.Pipe they buffer, as a socket does.
package memnet

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// room is how many unread bytes one direction holds before a write waits.
const room = 256 << 10

// Pipe returns the two ends of a connection.
func Pipe() (a, b net.Conn) {
	changed := sync.NewCond(new(sync.Mutex))
	x, y := &conn{changed: changed}, &conn{changed: changed}
	x.peer, y.peer = y, x
	return x, y
}

type conn struct {
	peer    *conn
	changed *sync.Cond // of both ends; its lock guards what follows

	unread        bytes.Buffer
	closed        bool
	reads, writes deadline
}

type deadline struct {
	at    time.Time
	timer *time.Timer
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

func (c *conn) Read(p []byte) (int, error) {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for ; ; c.changed.Wait() {
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case c.reads.passed():
			return 0, os.ErrDeadlineExceeded
		case c.unread.Len() > 0 || len(p) == 0:
			c.changed.Broadcast()
			return c.unread.Read(p)
		case c.peer.closed:
			return 0, io.EOF
		}
	}
}

func (c *conn) Write(p []byte) (n int, err error) {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for ; ; c.changed.Wait() {
		switch {
		case c.closed:
			return n, net.ErrClosed
		case c.writes.passed():
			return n, os.ErrDeadlineExceeded
		case c.peer.closed:
			return n, syscall.EPIPE
		}
		if fits := min(len(p)-n, room-c.peer.unread.Len()); fits > 0 {
			c.peer.unread.Write(p[n : n+fits])
			n += fits
			c.changed.Broadcast()
		}
		if n == len(p) {
			return n, nil
		}
	}
}

func (c *conn) Close() error {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	c.closed = true
	c.changed.Broadcast()
	return nil
}

func (c *conn) set(at time.Time, which ...*deadline) error {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	for _, d := range which {
		if d.timer != nil {
			d.timer.Stop()
		}
		if *d = (deadline{at: at}); !at.IsZero() {
			d.timer = time.AfterFunc(time.Until(at), c.wake)
		}
	}
	return nil
}

func (c *conn) wake() {
	c.changed.L.Lock()
	defer c.changed.L.Unlock()
	c.changed.Broadcast()
}

func (c *conn) SetDeadline(at time.Time) error      { return c.set(at, &c.reads, &c.writes) }
func (c *conn) SetReadDeadline(at time.Time) error  { return c.set(at, &c.reads) }
func (c *conn) SetWriteDeadline(at time.Time) error { return c.set(at, &c.writes) }
func (c *conn) LocalAddr() net.Addr                 { return address(prefix) }
func (c *conn) RemoteAddr() net.Addr                { return address(prefix) }

const prefix = "memnet:"

type address string

func (address) Network() string  { return "memnet" }
func (a address) String() string { return string(a) }

var (
	listeners  sync.Map // by address
	lastNumber atomic.Int64
)

type listener struct {
	address  address
	incoming chan net.Conn
	closed   chan struct{}
}

// Listen returns a listener with an address of its own, for Dial.
func Listen() net.Listener {
	l := &listener{address(fmt.Sprint(prefix, lastNumber.Add(1))), make(chan net.Conn), make(chan struct{})}
	listeners.Store(l.address, l)
	return l
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.incoming:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	if listeners.CompareAndDelete(l.address, l) {
		close(l.closed)
	}
	return nil
}

// Dial returns a connection that the listener at an address has accepted.
func Dial(ctx context.Context, to string) (net.Conn, error) {
	found, _ := listeners.Load(address(to))
	l, ok := found.(*listener)
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	ours, theirs := Pipe()
	select {
	case l.incoming <- theirs:
		return ours, nil
	case <-l.closed:
		return nil, syscall.ECONNREFUSED
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// DialFunc is the type of net.Dialer.DialContext.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Or returns a function that dials the addresses of this package in memory, and all others by dial.
func Or(dial DialFunc) DialFunc {
	return func(ctx context.Context, network, to string) (net.Conn, error) {
		if strings.HasPrefix(to, prefix) {
			return Dial(ctx, to)
		}
		return dial(ctx, network, to)
	}
}
