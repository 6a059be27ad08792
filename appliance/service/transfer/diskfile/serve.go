package diskfile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/wire/nbd"
)

// servePatience bounds the wait for a qemu-img that is starved or stopped.
const servePatience = time.Hour

// servedContent gives a fileContent to one qemu-img, by NBD over a pair of sockets. It implements nbd.Export.
type servedContent struct {
	content *fileContent
	socket  *os.File // qemu-img's end
	server  *nbd.Server
	serving sync.WaitGroup
	failed  atomic.Pointer[error] // the first read that failed; NBD carries no cause
}

// serveContent starts the server. The caller must call stop.
func serveContent(c *fileContent) (*servedContent, error) {
	s := &servedContent{content: c}
	err := s.serve(s)
	return s, err
}

// serve starts the server for export, which is s or embeds s.
func (s *servedContent) serve(export nbd.Export) (err error) {
	s.server, err = nbd.NewServer(nbd.Options{
		Open:   func(context.Context, string, nbd.Peer) (nbd.Export, error) { return export, nil },
		Limits: nbd.Limits{Window: streamAhead, Memory: nbd.MaxPayload, Handshake: servePatience, Stall: servePatience},
		Log:    slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("sockets for %s: %w", program, err)
	}
	ours := os.NewFile(uintptr(pair[0]), "server")
	defer func() { _ = ours.Close() }()
	s.socket = os.NewFile(uintptr(pair[1]), program)
	conn, err := net.FileConn(ours)
	if err != nil {
		return errors.Join(err, s.socket.Close())
	}
	l := &oneConnListener{addr: conn.LocalAddr(), conn: make(chan net.Conn, 1)}
	l.conn <- conn
	close(l.conn)
	s.serving.Go(func() { _ = s.server.Serve(l) }) // it returns after the one connection, which lives until Stop
	return nil
}

// stop ends the server, and returns the error of a read that has failed.
func (s *servedContent) stop(ctx context.Context) error {
	_ = s.socket.Close()
	s.serving.Wait()
	_ = s.server.Stop(ctx) // nobody waits for the answers
	if err := s.failed.Load(); err != nil {
		return readError(s.content.name, *err)
	}
	return nil
}

// Size is in whole sectors, as qemu-img sees a file.
func (s *servedContent) Size() int64 { return (s.content.size + sector - 1) / sector * sector }

func (s *servedContent) Info() nbd.Info { return nbd.Info{ReadOnly: true} }

func (s *servedContent) Read(_ context.Context, p []byte, off int64) error {
	n, err := s.content.ReadAt(p, off)
	if n < len(p) && off+int64(n) < s.content.size {
		s.failed.CompareAndSwap(nil, &err)
		return unix.EIO
	}
	clear(p[n:])
	return nil
}

// Status reports whole sectors, as qemu-img expects.
func (s *servedContent) Status(ctx context.Context, off, n int64, each func(nbd.Extent) bool) error {
	for end := off + n; off < end && ctx.Err() == nil; {
		length, hole := end-off, false
		if off < s.content.size {
			length, hole = s.content.runAt(off)
		}
		if length < sector {
			length, hole = sector, false
		}
		length = min(length/sector*sector, end-off)
		if off += length; !each(nbd.Extent{Len: length, Hole: hole, Zero: hole}) {
			break
		}
	}
	return ctx.Err()
}

func (s *servedContent) Write(context.Context, []byte, int64, bool) error { return unix.EROFS }
func (s *servedContent) Trim(context.Context, int64, int64) error         { return unix.EROFS }
func (s *servedContent) Flush(context.Context) error                      { return nil }
func (s *servedContent) Close() error                                     { return nil }

func (s *servedContent) WriteZeroes(context.Context, int64, int64, nbd.ZeroOptions) error {
	return unix.EROFS
}

// oneConnListener hands out one connection, and then fails.
type oneConnListener struct {
	addr net.Addr
	conn chan net.Conn
}

func (l *oneConnListener) Accept() (net.Conn, error) {
	if conn, ok := <-l.conn; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l *oneConnListener) Addr() net.Addr { return l.addr }
func (l *oneConnListener) Close() error   { return nil }
