package nbd_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
	"lunar/internal/eventually"
	"lunar/internal/memnet"
)

var be = binary.BigEndian

// rawConn is a connection on which a test sends arbitrary bytes.
type rawConn struct {
	net.Conn
	t testing.TB
}

// dialRaw connects to a server in memory.
func dialRaw(t testing.TB, addr string) *rawConn {
	t.Helper()
	c, err := memnet.Dial(ctx, addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(5 * time.Second))
	return &rawConn{c, t}
}

func (r *rawConn) send(parts ...any) {
	for _, p := range parts {
		if s, ok := p.(string); ok {
			p = []byte(s)
		}
		binary.Write(r, be, p)
	}
}

func (r *rawConn) receive(n int) []byte {
	r.t.Helper()
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		r.t.Fatal(err)
	}
	return b
}

// closed waits until the other side hangs up.
func (r *rawConn) closed() bool {
	_, err := io.Copy(io.Discard, r)
	var late net.Error
	return !errors.As(err, &late) || !late.Timeout()
}

const option, request = uint64(0x49484156454f5054), uint32(0x25609513)

// greet does the handshake up to the options.
func (r *rawConn) greet() *rawConn {
	r.receive(18)
	r.send(uint32(3))
	return r
}

// reply reads one option reply.
func (r *rawConn) reply() (kind uint32, data []byte) {
	r.t.Helper()
	h := r.receive(20)
	return be.Uint32(h[12:]), r.receive(int(be.Uint32(h[16:])))
}

// begin completes the handshake.
func (r *rawConn) begin() *rawConn {
	r.greet().send(option, uint32(1), uint32(4), "disk")
	r.receive(10)
	return r
}

func TestHostileClients(t *testing.T) {
	limits := nbd.Limits{Handshake: time.Second, Stall: 300 * time.Millisecond}
	for name, do := range map[string]func(r *rawConn){
		"garbage":              func(r *rawConn) { r.send(strings.Repeat("GET / HTTP/1.1\r\n", 100)) },
		"silence":              func(r *rawConn) {},
		"unknown flags":        func(r *rawConn) { r.receive(18); r.send(uint32(0xffff)) },
		"bad option magic":     func(r *rawConn) { r.greet().send(uint64(7), uint32(7), uint32(0)) },
		"huge option":          func(r *rawConn) { r.greet().send(option, uint32(7), uint32(0xffffffff)) },
		"half an option":       func(r *rawConn) { r.greet().send(option, uint32(7), uint32(1000), "abc") },
		"bad request magic":    func(r *rawConn) { r.begin().send(uint32(1), make([]byte, 24)) },
		"huge write":           func(r *rawConn) { r.begin().send(request, uint32(1), uint64(1), uint64(0), uint32(0xfffffff0)) },
		"write without data":   func(r *rawConn) { r.begin().send(request, uint32(1), uint64(1), uint64(0), uint32(65536), "abc") },
		"a structured request": func(r *rawConn) { r.begin().send(uint32(0x668e33ef), make([]byte, 28)) },
	} {
		runOnFakeClock(t, name, func(t *testing.T) {
			s := serveInMemory(t, nbd.Options{Open: openAlways(newMemoryExport(1 << 20)), Limits: limits})
			r := dialRaw(t, s.addr)
			do(r)
			if !r.closed() {
				t.Error("the connection is still there")
			}
			if err := dial(t, s.addr, "disk").Read(ctx, make([]byte, 512), 0); err != nil {
				t.Error("after that:", err)
			}
		})
	}
}

func TestOddOptions(t *testing.T) { synctest.Test(t, testOddOptions) }

func testOddOptions(t *testing.T) {
	s := serveInMemory(t, nbd.Options{Open: func(_ context.Context, name string, _ nbd.Peer) (nbd.Export, error) {
		if name != "disk" {
			return nil, protocol.ErrStale
		}
		return newMemoryExport(4096), nil
	}})
	const bad, unsup, policy, stale, big = 0x80000003, 0x80000001, 0x80000002, 0x80000007, 0x80000009
	r := dialRaw(t, s.addr).greet()
	for name, x := range map[string]struct {
		kind uint32
		data string
		want uint32
	}{
		"unknown":                {99, "xyz", unsup},
		"list not allowed":       {3, "", policy},
		"no TLS here":            {5, "", policy},
		"TLS with data":          {5, "x", bad},
		"structured with data":   {8, "x", bad},
		"go, short":              {7, "\x00", bad},
		"go, name too long":      {7, "\x00\x00\xff\xff", bad},
		"go, odd infos":          {7, "\x00\x00\x00\x04disk\x00\x05\x00", bad},
		"go, no UTF-8":           {7, "\x00\x00\x00\x02\xff\xfe\x00\x00", bad},
		"go, elsewhere":          {7, "\x00\x00\x00\x03abc\x00\x00", stale},
		"meta before structured": {10, "\x00\x00\x00\x04disk\x00\x00\x00\x00", bad},
		"too much":               {7, strings.Repeat("x", 70000), big},
	} {
		r.send(option, x.kind, uint32(len(x.data)), x.data)
		if got, why := r.reply(); got != x.want {
			t.Errorf("%s: reply %#x %q, want %#x", name, got, why, x.want)
		}
	}
	r.send(option, uint32(2), uint32(0))
	if got, _ := r.reply(); got != 1 || !r.closed() {
		t.Error("ABORT:", got)
	}
}

// TestOddRequests checks that invalid requests get their errors and the connection survives.
func TestOddRequests(t *testing.T) { synctest.Test(t, testOddRequests) }

func testOddRequests(t *testing.T) {
	m := newMemoryExport(1 << 20)
	m.info.Block = 512
	s := serveInMemory(t, nbd.Options{Open: openAlways(m)})
	r := dialRaw(t, s.addr).begin()
	for name, x := range map[string]struct {
		flags, command uint16
		off            uint64
		length, want   uint32
	}{
		"unknown command":     {0, 77, 0, 0, 22},
		"unknown flag":        {1 << 9, 0, 0, 512, 22},
		"flag of another":     {1 << 1, 0, 0, 512, 22},
		"DF in the clear way": {1 << 2, 0, 0, 512, 22},
		"read beyond":         {0, 0, 1 << 20, 512, 22},
		"read far beyond":     {0, 0, 1<<64 - 512, 1024, 22},
		"read too much":       {0, 0, 0, 64 << 20, 75},
		"odd read":            {0, 0, 1, 512, 22},
		"trim beyond":         {0, 4, 1 << 20, 512, 22},
		"zero beyond":         {0, 6, 1 << 20, 512, 28},
		"status without":      {0, 7, 0, 512, 22},
		"fast without a hole": {1<<1 | 1<<4, 6, 0, 512, 95},
		"flush":               {0, 3, 0, 0, 0},
		"cache":               {0, 5, 0, 512, 0},
		"trim with FUA":       {1, 4, 0, 512, 0},
		"zero, no hole, slow": {1 << 1, 6, 0, 512, 0},
		"write of nothing":    {0, 1, 0, 0, 0},
		"read of nothing":     {0, 0, 0, 0, 0},
	} {
		r.send(request, x.flags, x.command, uint64(42), x.off, x.length)
		h := r.receive(16)
		if be.Uint32(h) != 0x67446698 || be.Uint32(h[4:]) != x.want || be.Uint64(h[8:]) != 42 {
			t.Errorf("%s: % x, want error %d", name, h, x.want)
		}
	}
	r.send(request, uint16(0), uint16(1), uint64(43), uint64(1<<20), uint32(512), make([]byte, 512))
	if h := r.receive(16); be.Uint32(h[4:]) != 28 {
		t.Error("write beyond:", h)
	}
	r.send(request, uint16(0), uint16(2), uint64(0), uint64(0), uint32(0))
	if !r.closed() {
		t.Error("DISC does not end it")
	}
}

// TestCrowd checks that one client works beside 500 idle or misbehaving connections.
func TestCrowd(t *testing.T) {
	m := newMemoryExport(1 << 20)
	s := serve(t, nbd.Options{Open: openAlways(m), Limits: nbd.Limits{Handshakes: 32, Connections: 400, Handshake: 2 * time.Second}})
	good := dial(t, s.addr, "disk")
	if err := good.Read(ctx, make([]byte, 512), 0); err != nil {
		t.Fatal(err)
	}
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	var wg sync.WaitGroup
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 500 {
		c, err := net.Dial("tcp", s.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		junk := make([]byte, rng.IntN(2000))
		for j := range junk {
			junk[j] = byte(rng.Uint32())
		}
		if i%2 == 0 {
			wg.Go(func() { c.Write(junk) })
		}
	}
	wg.Wait()
	for range 100 {
		if err := good.Write(ctx, pattern(4096, 1), 0); err != nil {
			t.Fatal(err)
		}
	}
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapInuse) - int64(before.HeapInuse); grown > 64<<20 {
		t.Errorf("%d MiB more than before", grown>>20)
	}
	if n := s.Connections(); n > 2+32+32 {
		eventually.True(t, "most are gone", func() bool { return s.Connections() <= 2+32+32 })
	}
}

// dialScripted returns a client of a server in memory that replies by calling answer.
func dialScripted(t testing.TB, answer func(c *rawConn, header []byte)) *nbd.Client {
	t.Helper()
	l := memnet.Listen()
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				defer nc.Close()
				serveScripted(&rawConn{nc, t}, answer)
			})
		}
	})
	t.Cleanup(func() { l.Close(); wg.Wait() })
	return dial(t, l.Addr().String(), "disk")
}

func serveScripted(c *rawConn, answer func(c *rawConn, header []byte)) {
	c.send("NBDMAGIC", option, uint16(3))
	flags := make([]byte, 4)
	io.ReadFull(c, flags)
	for {
		h := make([]byte, 16)
		if _, err := io.ReadFull(c, h); err != nil {
			return
		}
		io.CopyN(io.Discard, c, int64(be.Uint32(h[12:])))
		kind := be.Uint32(h[8:])
		ok := func(reply uint32, data ...byte) {
			c.send(uint64(0x3e889045565a9), kind, reply, uint32(len(data)), data)
		}
		switch kind {
		case 8:
			ok(1)
		default:
			info := be.AppendUint64([]byte{0, 0}, 1<<20)
			ok(3, be.AppendUint16(info, 1|4|8|32|64|128)...)
			ok(1)
			for {
				h := make([]byte, 28)
				if _, err := io.ReadFull(c, h); err != nil {
					return
				}
				if be.Uint16(h[6:]) == 1 {
					io.CopyN(io.Discard, c, int64(be.Uint32(h[24:])))
				}
				answer(c, h)
			}
		}
	}
}

func TestHostileServers(t *testing.T) {
	const simple, structured = uint32(0x67446698), uint32(0x668e33ef)
	var broken atomic.Bool // a duplicate reply broke the connection
	chunk := func(c *rawConn, h []byte, flags, kind uint16, length uint32) {
		c.send(structured, flags, kind, h[8:16], length)
	}
	for name, answer := range map[string]func(c *rawConn, h []byte){
		"garbage":        func(c *rawConn, h []byte) { c.send(make([]byte, 64)) },
		"unknown cookie": func(c *rawConn, h []byte) { c.send(simple, uint32(0), uint64(1<<40|9)) },
		"half an answer": func(c *rawConn, h []byte) { chunk(c, h, 1, 1, 4104); c.send(h[16:24], "abc"); c.Close() },
		"twice": func(c *rawConn, h []byte) {
			for range 2 {
				chunk(c, h, 1, 0x8001, 6)
				c.send(uint32(5), uint16(0))
			}
			broken.Store(c.closed())
		},
		"simple read":      func(c *rawConn, h []byte) { c.send(simple, uint32(0), h[8:16], make([]byte, 4096)) },
		"chunk too long":   func(c *rawConn, h []byte) { chunk(c, h, 1, 1, 0xffffffff); c.send(h[16:24]) },
		"chunk of nothing": func(c *rawConn, h []byte) { chunk(c, h, 1, 1, 8); c.send(h[16:24]) },
		"chunk elsewhere":  func(c *rawConn, h []byte) { chunk(c, h, 1, 1, 4104); c.send(uint64(0), make([]byte, 4096)) },
		"too little":       func(c *rawConn, h []byte) { chunk(c, h, 1, 1, 520); c.send(h[16:24], make([]byte, 512)) },
		"nothing":          func(c *rawConn, h []byte) { chunk(c, h, 1, 0, 0) },
		"none, not done":   func(c *rawConn, h []byte) { chunk(c, h, 0, 0, 0) },
		"data twice": func(c *rawConn, h []byte) {
			for flags := range uint16(2) {
				chunk(c, h, flags, 1, 4104)
				c.send(h[16:24], make([]byte, 4096))
			}
		},
		"unknown chunk":    func(c *rawConn, h []byte) { chunk(c, h, 1, 99, 0) },
		"error without":    func(c *rawConn, h []byte) { chunk(c, h, 1, 0x8001, 6); c.send(uint32(0), uint16(0)) },
		"error too long":   func(c *rawConn, h []byte) { chunk(c, h, 1, 0x8001, 1<<30) },
		"message too long": func(c *rawConn, h []byte) { chunk(c, h, 1, 0x8001, 6); c.send(uint32(5), uint16(100)) },
		"silence":          func(c *rawConn, h []byte) {},
	} {
		runOnFakeClock(t, name, func(t *testing.T) {
			c := dialScripted(t, answer)
			p := pattern(4096, 3)
			short, cancel := context.WithTimeout(ctx, 2*time.Minute)
			defer cancel()
			err := c.Read(short, p, 8192)
			if name == "twice" {
				eventually.True(t, "a second answer breaks the connection", broken.Load)
				return
			}
			if !errors.Is(err, protocol.ErrUnreachable) || short.Err() != nil ||
				errors.Is(err, nbd.ErrProtocol) == (name == "silence" || name == "half an answer") {
				t.Errorf("got %v", err)
			}
		})
	}
}

// TestRequestsBeforeTheLast sends requests followed by DISC or garbage in one write. The requests
// before DISC must be executed and all buffers freed.
func TestRequestsBeforeTheLast(t *testing.T) { synctest.Test(t, testRequestsBeforeTheLast) }

func testRequestsBeforeTheLast(t *testing.T) {
	m := newMemoryExport(1 << 20)
	s := serveInMemory(t, nbd.Options{Open: openAlways(m)})
	for last, magic := range map[string]uint32{"DISC": request, "nonsense": 1} {
		r := dialRaw(t, s.addr).begin()
		want := pattern(8192, byte(magic))
		var all bytes.Buffer
		for i := range 2 {
			for _, v := range []any{request, uint16(0), uint16(1), uint64(7), uint64(i * 4096), uint32(4096), want[i*4096:][:4096]} {
				binary.Write(&all, be, v)
			}
		}
		for _, v := range []any{magic, uint16(0), uint16(2), uint64(0), uint64(0), uint32(0)} {
			binary.Write(&all, be, v)
		}
		r.send(all.Bytes())
		if !r.closed() {
			t.Error("the connection stays")
		}
		eventually.True(t, "the end", func() bool { return s.Connections() == 0 })
		m.mu.Lock()
		if magic == request && !bytes.Equal(m.data[:8192], want) {
			t.Errorf("before %s: not executed", last)
		}
		m.mu.Unlock()
	}
}
