package uring_test

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/internal/eventually"
)

// tcpPair attaches one end of a TCP connection, with a large send buffer, to ring 0.
func tcpPair(t *testing.T, e *uring.Engine) (s *uring.Socket, peer net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 4<<20)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	if err := unix.Connect(fd, &unix.SockaddrInet4{Port: l.Addr().(*net.TCPAddr).Port, Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	if peer, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = peer.Close() })
	_ = peer.SetDeadline(time.Now().Add(waitLimit))
	onRing(t, e, func(r *uring.Ring) { s, err = r.Attach(fd) })
	if err != nil {
		t.Fatal(err)
	}
	return s, peer
}

func pagesOf(t *testing.T, e *uring.Engine, s *uring.Socket, size int64) (p *uring.Pages) {
	t.Helper()
	var err error
	onRing(t, e, func(*uring.Ring) { p, err = s.Pages(size) })
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func closePages(t *testing.T, e *uring.Engine, p *uring.Pages) {
	t.Helper()
	onRing(t, e, func(*uring.Ring) {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
}

// TestPagesByReference checks that a write to sent pages changes what the peer has yet to read,
// unless the kernel had to copy them. Headers and small pieces do not change, and nothing does once
// the pages are closed.
func TestPagesByReference(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	s, peer := tcpPair(t, e)
	p := pagesOf(t, e, s, 2<<20)
	head, small, big := bytes.Repeat([]byte{'h'}, 48), p.Get(4096), p.Get(128<<10)
	fill := func(b []byte, c byte) { copy(b, bytes.Repeat([]byte{c}, len(b))) }
	fill(small, 's')
	fill(big, 'a')
	if err := wait(t, send(t, e, s, [][]byte{head, big, head, small})); err != nil {
		t.Fatal(err)
	}
	for _, b := range [][]byte{head, small, big} {
		fill(b, 'x')
	}
	closePages(t, e, p)
	if uring.Mapped(p) {
		t.Error("closed pages stay mapped because buffers were not put back")
	}
	got := make([]byte, 48+128<<10+48+4096)
	if _, err := io.ReadFull(peer, got); err != nil {
		t.Fatal(err)
	}
	data := got[48 : 48+128<<10]
	x, a := bytes.Count(data, []byte{'x'}), bytes.Count(data, []byte{'a'})
	if x == 0 || x+a != len(data) {
		t.Errorf("of %d bytes %d went by reference and %d as a copy", len(data), x, a)
	}
	for _, part := range []struct {
		got  []byte
		want byte
	}{{got[:48], 'h'}, {got[48+128<<10:][:48], 'h'}, {got[48+128<<10+48:], 's'}} {
		if bytes.Count(part.got, []byte{part.want}) != len(part.got) {
			t.Errorf("not all of a piece is %q", part.want)
		}
	}
	closeSocket(t, e, s)
}

// A peer that claims to have read a buffer, and keeps its window closed, must not receive the buffer's next content.
func TestPagesInTheSendQueueAreNotReused(t *testing.T) {
	const size = 1 << 20
	e := uringtest.Open(t, uring.Options{})
	s, peer := tcpPair(t, e)
	p := pagesOf(t, e, s, size)
	get := func() (b []byte) {
		onRing(t, e, func(*uring.Ring) { b = p.Get(size) })
		return b
	}
	sent := get()
	if err := wait(t, send(t, e, s, [][]byte{sent})); err != nil {
		t.Fatal(err)
	}
	onRing(t, e, func(*uring.Ring) { p.Put(sent) })
	if get() != nil {
		t.Fatal("a buffer was handed out that the peer has yet to receive")
	}
	if _, err := io.ReadFull(peer, make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the buffer's return", func() bool { return get() != nil })
	closePages(t, e, p)
	closeSocket(t, e, s)
}

// TestPagesContent sends pieces of all sizes, from Pages and other memory, to a slow reader, so
// that part of the data falls back to the ring.
func TestPagesContent(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	local, localPeer := pair(t, e) // holds some 200 KiB
	remote, remotePeer := tcpPair(t, e)
	for name, end := range map[string]struct {
		s    *uring.Socket
		peer io.Reader
	}{"unix": {local, localPeer}, "tcp": {remote, remotePeer}} {
		s, peer := end.s, end.peer
		p := pagesOf(t, e, s, 8<<20)
		rnd, noise := rand.New(rand.NewPCG(1, 2)), rand.NewChaCha8([32]byte{})
		for range 20 {
			var want []byte
			var bufs, out [][]byte
			for range 1 + rnd.IntN(6) {
				b := p.Get(1 + rnd.IntN(512<<10))
				out = append(out, b)
				_, _ = noise.Read(b)
				from := rnd.IntN(len(b))
				for _, piece := range [][]byte{make([]byte, 48), b[from:], b[:from], b} {
					bufs, want = append(bufs, piece), append(want, piece...)
				}
			}
			sent := send(t, e, s, bufs)
			got := make([]byte, len(want))
			if _, err := io.ReadFull(peer, got); err != nil {
				t.Fatal(err)
			}
			if err := wait(t, sent); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(got, want) {
				t.Fatalf("%s: the peer got something else", name)
			}
			for _, b := range out { // the peer has read it all
				p.Put(b)
			}
		}
		closePages(t, e, p)
		closeSocket(t, e, s)
	}
}

// TestPagesWait checks that a blocked receive and a blocked send survive the mapping and closing of
// Pages.
func TestPagesWait(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	s, peer := pair(t, e)
	p := pagesOf(t, e, s, 1<<20)
	in := make([]byte, 4)
	got := recv(t, e, s, in)
	sent := send(t, e, s, [][]byte{p.Get(1 << 20)}) // more than the socket takes
	again := make(chan recvResult, 1)
	if _, err := peer.Write([]byte("ping")); err != nil {
		t.Fatal(err)
	}
	if r := wait(t, got); r.err != nil || string(in[:r.n]) != "ping" {
		t.Fatalf("received %q, %v", in[:r.n], r.err)
	}
	onRing(t, e, func(*uring.Ring) { s.Recv(in, nil, func(n int, err error) { again <- recvResult{n, err} }) })
	if _, err := io.ReadFull(peer, make([]byte, 1<<20)); err != nil {
		t.Fatal(err)
	}
	if err := wait(t, sent); err != nil {
		t.Fatal(err)
	}
	if _, err := peer.Write([]byte("pong")); err != nil {
		t.Fatal(err)
	}
	if r := wait(t, again); r.err != nil || string(in[:r.n]) != "pong" {
		t.Fatalf("received %q, %v", in[:r.n], r.err)
	}
	closeSocket(t, e, s)
	closePages(t, e, p)
}

// TestPagesHeld checks that a held buffer is neither reused nor unmapped until it is released.
func TestPagesHeld(t *testing.T) {
	e := uringtest.Open(t, uring.Options{Grace: 20 * time.Millisecond})
	s, _ := tcpPair(t, e)
	p := pagesOf(t, e, s, 1<<20)
	faulty := newFaulty(t, e, uring.FaultLose)
	released := make(chan struct{})
	op := &uring.Op{Code: uring.Read, File: openFile(t, e, 1<<20), Buf: p.Get(1 << 20),
		Deadline: 20 * time.Millisecond, Released: func() { close(released) }}
	wait(t, submit(t, e, faulty, op))
	if !op.Held {
		t.Fatal("not held")
	}
	p.Put(op.Buf)
	if p.Get(1<<20) != nil {
		t.Fatal("a held buffer was handed out")
	}
	closePages(t, e, p)
	op.Buf[0] = 1 // mapped
	onRing(t, e, func(*uring.Ring) { faulty.Release() })
	wait(t, released)
	if n := uring.SocketPools(e); n != 0 {
		t.Fatalf("%d pools of sockets are left", n)
	}
	closeSocket(t, e, s)
}

func TestPagesRefused(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	s, _ := tcpPair(t, e)
	p := pagesOf(t, e, s, 1<<20)
	onRing(t, e, func(*uring.Ring) {
		if _, err := s.Pages(1 << 20); err == nil {
			t.Error("two pools for one socket")
		}
	})
	closePages(t, e, p)
	onRing(t, e, func(*uring.Ring) {
		if _, err := s.Pages(12345); err == nil {
			t.Error("a pool of 12345 bytes")
		}
	})
	closeSocket(t, e, s)
	onRing(t, e, func(*uring.Ring) {
		if _, err := s.Pages(1 << 20); err == nil {
			t.Error("a pool for a closed socket")
		}
	})
}

// TestPagesRead reads a file into more Pages than fit in the buffer table, and into Pages that are
// mapped later.
func TestPagesRead(t *testing.T) {
	e := uringtest.Open(t, uring.Options{})
	f := openFile(t, e, 1<<20)
	out := e.Pool().Get(64 << 10)
	for i := range out {
		out[i] = byte(i % 251)
	}
	do(t, e, &uring.Op{Code: uring.Write, File: f, Buf: out})
	for range 2 {
		var all []*uring.Pages
		var socks []*uring.Socket
		for i := range uring.MaxRegisteredPages + 2 {
			s, _ := pair(t, e)
			p := pagesOf(t, e, s, 1<<20)
			if got, want := uring.Registered(p), i < uring.MaxRegisteredPages; got != want {
				t.Fatalf("pool %d is registered: %v", i, got)
			}
			all, socks = append(all, p), append(socks, s)
			in := p.Get(64 << 10)
			do(t, e, &uring.Op{Code: uring.Read, File: f, Buf: in})
			if !bytes.Equal(in, out) {
				t.Fatalf("pool %d: read something else", i)
			}
		}
		for i, p := range all {
			closePages(t, e, p)
			closeSocket(t, e, socks[i])
		}
	}
	e.Pool().Put(out)
}
