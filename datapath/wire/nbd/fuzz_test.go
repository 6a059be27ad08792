package nbd

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// seeds adds the traffic of real programs that TestRecord recorded, one file per session and side.
func seeds(f *testing.F, side string) {
	files, err := filepath.Glob("testdata/sessions/*." + side)
	if err != nil || len(files) == 0 {
		f.Fatal("no recorded sessions: ", err)
	}
	for _, name := range files {
		b, err := os.ReadFile(name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
}

// zeroExport is an export without content.
type zeroExport struct{}

func (zeroExport) Size() int64                                                  { return 8 << 20 }
func (zeroExport) Info() Info                                                   { return Info{Block: 512} }
func (zeroExport) Read(_ context.Context, p []byte, _ int64) error              { clear(p); return nil }
func (zeroExport) Write(context.Context, []byte, int64, bool) error             { return nil }
func (zeroExport) Flush(context.Context) error                                  { return nil }
func (zeroExport) Trim(context.Context, int64, int64) error                     { return nil }
func (zeroExport) WriteZeroes(context.Context, int64, int64, ZeroOptions) error { return nil }
func (zeroExport) Close() error                                                 { return nil }
func (zeroExport) Bitmaps() []string                                            { return []string{"monday"} }
func (zeroExport) Marks(_ context.Context, _ string, _, n int64, each func(Mark) bool) error {
	each(Mark{Len: n, Marked: true})
	return nil
}
func (zeroExport) Status(_ context.Context, _, n int64, each func(Extent) bool) error {
	each(Extent{Len: n, Hole: true, Zero: true})
	return nil
}

// replayConn is a connection that reads prepared input and discards writes.
type replayConn struct{ io.Reader }

func (l replayConn) Write(p []byte) (int, error)        { return len(p), nil }
func (l replayConn) Close() error                       { return nil }
func (l replayConn) LocalAddr() net.Addr                { return &net.TCPAddr{} }
func (l replayConn) RemoteAddr() net.Addr               { return &net.TCPAddr{} }
func (l replayConn) SetDeadline(time.Time) error        { return nil }
func (l replayConn) SetReadDeadline(time.Time) error    { return nil }
func (l replayConn) SetWriteDeadline(t time.Time) error { return nil }

// FuzzServer feeds arbitrary bytes to a server.
func FuzzServer(f *testing.F) {
	seeds(f, "client")
	f.Fuzz(func(t *testing.T, said []byte) {
		s, err := NewServer(Options{Log: slog.New(slog.DiscardHandler),
			Open: func(context.Context, string, Peer) (Export, error) { return zeroExport{}, nil },
			List: func(context.Context, Peer) []string { return []string{"a"} }})
		if err != nil {
			t.Fatal(err)
		}
		c := newServerConn(s, replayConn{bytes.NewReader(said)})
		c.serve()
		if err := s.Stop(context.Background()); err != nil {
			t.Fatal(err)
		}
		if !s.pool.budget.TryAcquire(s.opts.Limits.Memory) {
			t.Fatal("a buffer was lost")
		}
	})
}

// FuzzClient feeds arbitrary bytes to a client with reads and writes in flight.
func FuzzClient(f *testing.F) {
	seeds(f, "server")
	f.Fuzz(func(t *testing.T, said []byte) {
		raw := replayConn{bytes.NewReader(said)}
		if greet(raw) != nil || requestOption(raw, optStructuredReply, nil) != nil || requestOption(raw, optGo, nil) != nil {
			return
		}
		c := newClientConn(raw)
		var calls []*pendingCall
		for i := range 4 {
			r := requestHeader{command: uint16(i % 2), length: 4096, off: uint64(i) << 12}
			k := &pendingCall{requestHeader: r, buf: make([]byte, 4096), done: make(chan error, 1)}
			if err := c.register(k); err != nil {
				t.Fatal(err)
			}
			calls = append(calls, k)
		}
		c.receive()
		for _, k := range calls {
			if len(k.done) != 1 {
				t.Fatal("a call has not ended")
			}
		}
	})
}

// FuzzName checks the round trip of ParseName and String.
func FuzzName(f *testing.F) {
	f.Add("v/1f")
	f.Add("v/1f@3#node.example.org.4.5")
	f.Fuzz(func(t *testing.T, s string) {
		n, err := ParseName(s)
		if err != nil {
			return
		}
		if again, err := ParseName(n.String()); err != nil || again != n {
			t.Fatalf("%q: %+v, then %+v, %v", s, n, again, err)
		}
	})
}
