// Package connlimit bounds the open connections of a listener.
package connlimit

import (
	"net"
	"sync"
	"sync/atomic"
)

// NewListener returns a listener that closes new connections while limit connections are open, and counts them in
// refused.
func NewListener(l net.Listener, limit int, refused *atomic.Uint64) net.Listener {
	return &limitListener{Listener: l, slots: make(chan struct{}, limit), refused: refused}
}

type limitListener struct {
	net.Listener
	slots   chan struct{}
	refused *atomic.Uint64
}

// Accept implements net.Listener.
func (l *limitListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		select {
		case l.slots <- struct{}{}:
			return &limitedConn{Conn: c, free: sync.OnceFunc(func() { <-l.slots })}, nil
		default:
			l.refused.Add(1)
			_ = c.Close()
		}
	}
}

type limitedConn struct {
	net.Conn
	free func()
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	c.free()
	return c.Conn.Close()
}
