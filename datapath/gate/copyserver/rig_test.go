package copyserver

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/gate/link"
	"lunar/datapath/wire/nbd"
	"lunar/datapath/wire/wiretest"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) {
	faultdisk.Main()
	victimMain()
	os.Exit(m.Run())
}

const block = 4096

func hello(term uint64) link.Hello { return link.Hello{Volume: "v", Copy: "c", Term: term} }

func options(path string) Options {
	return Options{Path: path, Volume: "v", Copy: "c", Confirm: func(context.Context, link.Hello, string) error {
		return nil
	}}
}

// open waits for the disk, and returns a server that lasts until the test ends.
func open(t *testing.T, o Options) (s *Server) {
	t.Helper()
	eventually.NoError(t, "the disk is free", func() (err error) {
		s, err = Open(o)
		return err
	})
	t.Cleanup(func() {
		if err := s.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return s
}

func scratchFile(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(path, make([]byte, 2*link.MaxTransfer), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func faultyDisk(t *testing.T) *faultdisk.Disk {
	if os.Geteuid() != 0 {
		t.Skip("needs root: attaches a loop device")
	}
	return faultdisk.New(t)
}

// stall holds the writes of blocks that begin with prefix. Call it after open, so that its cleanup comes first.
func stall(t *testing.T, d *faultdisk.Disk, prefix string) {
	d.Set(t, faultdisk.Faults{HoldWrites: prefix})
	t.Cleanup(func() { d.Heal(t) })
}

func awaitStalled(t *testing.T, d *faultdisk.Disk) {
	t.Helper()
	eventually.True(t, "the disk holds a write", func() bool { return d.Outcome(t).Matched > 0 })
}

// route is a way to a copy server.
type route string

const (
	local  route = "local"
	plain  route = "tcp"
	secure route = "tls"
)

func eachRoute(t *testing.T, test func(*testing.T, route)) {
	for _, r := range []route{local, plain, secure} {
		t.Run(string(r), func(t *testing.T) { test(t, r) })
	}
}

func (r route) admit(t *testing.T, s *Server, term uint64) link.Session {
	t.Helper()
	session, err := r.try(t, s, hello(term))
	if err != nil {
		t.Fatal(err)
	}
	return session
}

// try asks for a session as the node n2.
func (r route) try(t *testing.T, s *Server, h link.Hello) (link.Session, error) {
	if r == local {
		return s.Admit(t.Context(), h, "n2")
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	near, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		return nil, err
	}
	far, err := listener.Accept()
	if err != nil {
		return nil, err
	}
	if r == secure {
		authority := wiretest.NewAuthority(t)
		near = tls.Client(nbd.Coalesce(near), authority.Config(t, "n2"))
		far = tls.Server(nbd.Coalesce(far), authority.Config(t, "n1"))
	}
	go link.Serve(t.Context(), far, func(ctx context.Context, h link.Hello) (link.Session, error) {
		if conn, ok := far.(*tls.Conn); ok {
			return s.Admit(ctx, h, conn.ConnectionState().PeerCertificates[0].Subject.CommonName)
		}
		return s.Admit(ctx, h, "n2")
	})
	return link.Connect(t.Context(), near, h)
}

// inbox receives the results of requests.
type inbox chan error

func (in inbox) Complete(batch []*link.Request) {
	for _, r := range batch {
		in <- r.Err
	}
}

func start(s link.Session, r link.Request) inbox {
	in := make(inbox, 1)
	r.Receiver = in
	s.Submit([]*link.Request{&r})
	return in
}

func filled(text string) []byte {
	p := link.Aligned(block)
	copy(p, bytes.Repeat([]byte(text), block))
	return p
}

func write(off int64, text string) link.Request {
	return link.Request{Command: link.Write, Offset: off, Length: block, Data: filled(text)}
}

func read(off int64) link.Request {
	return link.Request{Command: link.Read, Offset: off, Length: block, Data: link.Aligned(block)}
}

func expect(t *testing.T, s link.Session, r link.Request, want error) {
	t.Helper()
	if err := <-start(s, r); !errors.Is(err, want) {
		t.Fatalf("%v: %v, not %v", &r, err, want)
	}
}

func expectBlock(t *testing.T, s link.Session, off int64, text string) {
	t.Helper()
	r := read(off)
	expect(t, s, r, nil)
	if !bytes.Equal(r.Data, filled(text)) {
		t.Fatalf("the block at %d has %q, not %q", off, r.Data[:8], text)
	}
}

func expectRefusal(t *testing.T, err error, reason link.Reason) {
	t.Helper()
	if refusal, ok := errors.AsType[*link.Refusal](err); !ok || refusal.Reason != reason {
		t.Fatalf("%v, not a refusal for reason %d", err, reason)
	}
}
