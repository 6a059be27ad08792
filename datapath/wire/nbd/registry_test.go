package nbd_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

func nodeName(incarnation, set uint64) nbd.Name {
	return nbd.Name{Volume: "v", Image: 0xab, Node: "n.example.org", Epoch: 3, Incarnation: incarnation, Set: set}
}

func TestNames(t *testing.T) {
	for _, n := range []nbd.Name{{Volume: "v", Image: 0xab}, nodeName(1, 1<<63)} {
		if got, err := nbd.ParseName(n.String()); err != nil || got != n {
			t.Errorf("%v: got %+v, %v", n, got, err)
		}
	}
	for _, s := range []string{"", "v", "/1", "v/", "v/xyz", "v/1@", "v/1@1", "v/1@1#n",
		"v/1@1#n.1", "v/1@1#.1.1", "v/1@x#n.1.1", "v/1@1#n.1.-1", strings.Repeat("v", 5000) + "/1"} {
		if n, err := nbd.ParseName(s); !errors.Is(err, unix.EINVAL) {
			t.Errorf("%.20q: %+v, %v", s, n, err)
		}
	}
}

// fakeStream is a SetMember whose operations end when the test closes idle.
type fakeStream struct {
	superseded atomic.Bool
	idle       chan struct{}
}

func (s *fakeStream) Supersede()            { s.superseded.Store(true) }
func (s *fakeStream) Idle() <-chan struct{} { return s.idle }

// admit returns a stream and the result of its admission, once that has ended or waits.
func admit(s *testServer, name nbd.Name) (*fakeStream, chan error) {
	stream := &fakeStream{idle: make(chan struct{})}
	admitted := make(chan error, 1)
	go func() {
		_, _, err := s.Admit(ctx, name.String(), nbd.Peer{Name: string(name.Node)}, stream)
		admitted <- err
	}()
	synctest.Wait()
	return stream, admitted
}

// TestYoungerSet opens a set while an older one has an operation in flight.
func TestYoungerSet(t *testing.T) {
	for name, younger := range map[string]nbd.Name{"set": nodeName(1, 2), "incarnation": nodeName(7, 1)} {
		runOnFakeClock(t, name, func(t *testing.T) {
			s := serveInMemory(t, nbd.Options{Open: openAlways(newMemoryExport(1 << 20))})
			old, _ := admit(s, nodeName(1, 1))
			_, admitted := admit(s, younger)
			if !old.superseded.Load() || len(admitted) > 0 {
				t.Fatal("the younger set has not waited for the older")
			}
			close(old.idle)
			if err := <-admitted; err != nil {
				t.Fatal(err)
			}
			if name == "incarnation" {
				return // Open would refuse the old one
			}
			if _, again := admit(s, nodeName(1, 1)); !errors.Is(<-again, protocol.ErrStale) {
				t.Error("the older set came back")
			}
		})
	}
}

func TestOneSetBesideOthers(t *testing.T) { synctest.Test(t, testOneSetBesideOthers) }

func testOneSetBesideOthers(t *testing.T) {
	s := serveInMemory(t, nbd.Options{Open: openAlways(newMemoryExport(1 << 20))})
	first, _ := admit(s, nodeName(1, 1))
	for _, change := range []func(*nbd.Name){
		func(n *nbd.Name) { n.Volume = "w" }, func(n *nbd.Name) { n.Image++ }, func(n *nbd.Name) { n.Node = "other" },
	} {
		name := nodeName(1, 2)
		change(&name)
		if _, admitted := admit(s, name); <-admitted != nil || first.superseded.Load() {
			t.Errorf("%v has met another set", name)
		}
	}
}

// Plain NBD neither orders a node's requests nor carries their deadlines.
func TestNodeMustUpgrade(t *testing.T) {
	s := serve(t, nbd.Options{Open: openAlways(newMemoryExport(1 << 20)),
		Upgrade: func(*nbd.Server, *nbd.Upgraded) error { return nil }})
	for name, want := range map[string]error{nodeName(1, 1).String(): unix.EACCES, "v/ab": nil} {
		if err := dial(t, s.addr, name).Write(ctx, pattern(512, 1), 0); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", name, err, want)
		}
	}
}

func TestCertificates(t *testing.T) {
	keys := newPKI(t)
	s := serve(t, nbd.Options{Open: openAlways(newMemoryExport(1 << 20)), TLS: keys.config("server"), RequireTLS: true,
		Upgrade: func(*nbd.Server, *nbd.Upgraded) error { return nil }})
	if err := dial(t, s.addr, "v/1").Read(ctx, make([]byte, 512), 0); !errors.Is(err, unix.EACCES) {
		t.Error("without TLS:", err)
	}
	strange := newPKI(t).config("node1")
	strange.RootCAs = keys.config("node1").RootCAs
	if _, err := nbd.DialUpgraded(ctx, nbd.DialOptions{Address: s.addr, TLS: strange}); !errors.Is(err, protocol.ErrUnreachable) {
		t.Error("a certificate of another CA:", err)
	}
	u, err := nbd.DialUpgraded(ctx, nbd.DialOptions{Address: s.addr, TLS: keys.config("node1")})
	if err != nil {
		t.Fatal(err)
	}
	u.Conn.Close()
}

func TestStop(t *testing.T) {
	for name, patient := range map[string]bool{"in time": true, "out of time": false} {
		runOnFakeClock(t, name, func(t *testing.T) {
			m := newMemoryExport(1 << 20)
			s := serveInMemory(t, nbd.Options{Open: openAlways(m)})
			entered, release := m.block("write")
			defer release()
			c := dial(t, s.addr, "disk")
			failed := make(chan error, 1)
			go func() { failed <- c.Write(ctx, pattern(512, 1), 0) }()
			<-entered
			limit, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
			defer cancel()
			if patient {
				time.AfterFunc(10*time.Millisecond, release)
			}
			err := s.Stop(limit)
			if got := <-failed; (err == nil) != patient || (got == nil) != patient {
				t.Error("Stop:", err, "write:", got)
			}
			if m.closed.Load() != 1 || s.Connections() != 0 {
				t.Error("left:", m.closed.Load(), s.Connections())
			}
			if err := c.Write(ctx, pattern(512, 1), 0); !errors.Is(err, protocol.ErrUnreachable) {
				t.Error("after Stop:", err)
			}
		})
	}
}

// TestStopInTheHandshake checks that a connection in its handshake does not delay Stop.
func TestStopInTheHandshake(t *testing.T) { synctest.Test(t, testStopInTheHandshake) }

func testStopInTheHandshake(t *testing.T) {
	m := newMemoryExport(1 << 20)
	var s *testServer
	stopped := make(chan error, 1)
	s = serveInMemory(t, nbd.Options{Open: func(context.Context, string, nbd.Peer) (nbd.Export, error) {
		limit, cancel := context.WithTimeout(ctx, 5*time.Second)
		go func() { defer cancel(); stopped <- s.Stop(limit) }()
		time.Sleep(50 * time.Millisecond) // lets Stop reach this connection
		return m, nil
	}})
	_ = dial(t, s.addr, "disk").Read(ctx, make([]byte, 512), 0) // connects
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}
