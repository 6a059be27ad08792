package nbd_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
	"lunar/internal/eventually"
)

func TestThereAndBack(t *testing.T) {
	keys := newPKI(t)
	for _, secure := range []bool{false, true} {
		m := newMemoryExport(64 << 20)
		so, co := nbd.Options{Open: openAlways(m)}, nbd.ClientOptions{}
		if secure {
			so.TLS, so.RequireTLS, co.TLS = keys.config("server"), true, keys.config("client")
		}
		s := serve(t, so)
		co.Address = s.addr
		c := dial(t, co)
		for _, n := range []int{1, 512, 4096, 70000, 1 << 20, 33 << 20} {
			want := pattern(n, byte(n))
			if err := c.Write(ctx, want, 512, true); err != nil {
				t.Fatal(err)
			}
			got := make([]byte, n)
			if err := c.Read(ctx, got, 512); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%d bytes: %v, equal %v", n, err, bytes.Equal(got, want))
			}
		}
		if m.fua.Load() == 0 {
			t.Error("FUA did not arrive")
		}
		if err := c.Flush(ctx); err != nil || m.flushes.Load() == 0 {
			t.Error("flush", err)
		}
		if err := c.Unmap(ctx, 512, 8192); err != nil || !bytes.Equal(m.data[512:512+8192], make([]byte, 8192)) {
			t.Error("unmap", err)
		}
		if size, flags, err := c.Connect(ctx); size != 64<<20 || flags&nbd.CanMultiConn == 0 || err != nil {
			t.Error(size, flags, err)
		}
	}
}

// TestManyCallers runs many goroutines on separate blocks while connections break. Each must read
// its last write, however often calls are retried.
func TestManyCallers(t *testing.T) {
	const callers, rounds, block = 32, 60, 4096
	m := newMemoryExport(callers * block)
	s := serve(t, nbd.Options{Open: openAlways(m)})
	p := newProxy(t, s.addr)
	set := uint64(0)
	c := dial(t, nbd.ClientOptions{Address: p.addr(), Window: 8, Export: func() string {
		set++
		return nbd.Name{Volume: "v", Image: 1, Node: "n", Epoch: 1, Incarnation: 1, Set: set}.String()
	}})
	again := func(do func() error) error {
		for {
			err := do()
			if err == nil || !errors.Is(err, protocol.ErrUnreachable) && !errors.Is(err, protocol.ErrStale) {
				return err
			}
		}
	}
	stop := make(chan struct{})
	var cutter, wg sync.WaitGroup
	cutter.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(30 * time.Millisecond):
				p.cut()
			}
		}
	})
	for i := range callers {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(1, uint64(i)))
			buf := make([]byte, block)
			for round := range rounds {
				want := pattern(block, byte(rng.Uint32()))
				if err := again(func() error { return c.Write(ctx, want, int64(i*block), round%8 == 0) }); err != nil {
					t.Error(err)
					return
				}
				if err := again(func() error { return c.Read(ctx, buf, int64(i*block)) }); err != nil || !bytes.Equal(buf, want) {
					t.Errorf("caller %d, round %d: %v, equal %v", i, round, err, bytes.Equal(buf, want))
					return
				}
				time.Sleep(time.Duration(rng.IntN(3)) * time.Millisecond)
			}
		})
	}
	wg.Wait()
	close(stop)
	cutter.Wait()
	if set < 3 {
		t.Errorf("only %d sets of connections: the line did not break", set)
	}
}

func TestErrorsFromTheServer(t *testing.T) {
	m := newMemoryExport(1 << 20)
	s := serve(t, nbd.Options{Open: openAlways(m)})
	c := dial(t, nbd.ClientOptions{Address: s.addr})
	for _, x := range []struct{ is, want error }{
		{unix.ENOSPC, unix.ENOSPC}, {unix.EDQUOT, unix.ENOSPC}, {unix.EROFS, unix.EPERM}, {unix.EBADE, unix.EIO},
		{protocol.ErrStale, protocol.ErrStale}, {errors.New("odd"), unix.EIO}, {unix.EOPNOTSUPP, unix.EINVAL},
		{errors.Join(errors.New("image a"), protocol.ErrLoading), protocol.ErrLoading},
	} {
		m.fail.Store(&x.is)
		for what, err := range map[string]error{
			"read": c.Read(ctx, make([]byte, 512), 0), "write": c.Write(ctx, make([]byte, 512), 0, false),
			"flush": c.Flush(ctx), "unmap": c.Unmap(ctx, 0, 512),
		} {
			if !errors.Is(err, x.want) {
				t.Errorf("%s with %v: got %v, want %v", what, x.is, err, x.want)
			}
		}
	}
	m.fail.Store(nil)
	for what, x := range map[string]struct{ err, want error }{
		"read beyond":  {c.Read(ctx, make([]byte, 1024), 1<<20-512), unix.EINVAL},
		"write beyond": {c.Write(ctx, make([]byte, 1024), 1<<20-512, false), unix.ENOSPC},
		"negative":     {c.Read(ctx, make([]byte, 1024), -1), unix.EINVAL},
	} {
		if !errors.Is(x.err, x.want) {
			t.Errorf("%s: got %v, want %v", what, x.err, x.want)
		}
	}
	if err := c.Read(ctx, make([]byte, 512), 0); err != nil {
		t.Error("after errors:", err)
	}
}

// block makes the calls of a method wait until release is called or their ctx ends.
func (m *memoryExport) block(method string) (entered chan struct{}, release func()) {
	entered, gate := make(chan struct{}, 100), make(chan struct{})
	f := func(ctx context.Context, what string) error {
		if what != method {
			return nil
		}
		entered <- struct{}{}
		select {
		case <-gate:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	m.before.Store(&f)
	return entered, sync.OnceFunc(func() { m.before.Store(nil); close(gate) })
}

// TestLateAnswer abandons a read. The late reply must not touch its buffer or break the connection.
func TestLateAnswer(t *testing.T) {
	m := newMemoryExport(1 << 20)
	copy(m.data, pattern(1<<20, 3))
	s := serve(t, nbd.Options{Open: openAlways(m)})
	sets := 0
	c := dial(t, nbd.ClientOptions{Address: s.addr, Connections: 1, Export: func() string { sets++; return "x" }})
	entered, release := m.block("read")
	defer release()
	short, cancel := context.WithCancel(ctx)
	buf := make([]byte, 256<<10)
	failed := make(chan error, 1)
	go func() { failed <- c.Read(short, buf, 0) }()
	<-entered
	cancel()
	if err := <-failed; !errors.Is(err, context.Canceled) || !errors.Is(err, protocol.ErrUnreachable) {
		t.Fatal(err)
	}
	mine := pattern(len(buf), 77)
	copy(buf, mine)
	release()
	other := make([]byte, 4096)
	if err := c.Read(ctx, other, 4096); err != nil || !bytes.Equal(other, m.data[4096:8192]) {
		t.Fatal("the connection after it:", err)
	}
	if !bytes.Equal(buf, mine) {
		t.Fatal("a late answer reached a buffer that was its caller's again")
	}
	if sets != 1 {
		t.Errorf("%d sets of connections for a read that was given up", sets)
	}
}

// TestAbandonedWrite checks that the retry of a write waits for the abandoned attempt.
func TestAbandonedWrite(t *testing.T) { synctest.Test(t, testAbandonedWrite) }

func testAbandonedWrite(t *testing.T) {
	m := newMemoryExport(1 << 20)
	s := serveInMemory(t, nbd.Options{Open: openAlways(m)})
	d, err := nbd.NewDataPath(nbd.DataPathOptions{Address: s.addr, Volume: "v", Node: "n", Incarnation: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	call := protocol.Call{Image: 5, Epoch: 1}
	entered, gate := make(chan struct{}, 10), make(chan struct{})
	var log []string
	var mu sync.Mutex
	say := func(s string) { mu.Lock(); defer mu.Unlock(); log = append(log, s) }
	n := 0
	stubborn := func(ctx context.Context, what string) error {
		mu.Lock()
		n++
		mine := n
		mu.Unlock()
		if mine > 1 {
			say("second")
			return nil
		}
		entered <- struct{}{}
		<-gate // ignores ctx, like a system call
		say("first")
		return nil
	}
	m.before.Store(&stubborn)
	short, cancel := context.WithCancel(ctx)
	failed := make(chan error, 1)
	go func() { failed <- d.Write(short, call, pattern(4096, 1), 0, false) }()
	<-entered
	cancel()
	if err := <-failed; !errors.Is(err, protocol.ErrUnreachable) {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- d.Write(ctx, call, pattern(4096, 2), 0, false) }()
	select {
	case err := <-done:
		t.Fatal("the second try did not wait for the first:", err)
	case <-time.After(50 * time.Millisecond):
	}
	close(gate)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	mu.Lock()
	defer mu.Unlock()
	if len(log) != 2 || log[0] != "first" || log[1] != "second" {
		t.Fatal("order:", log)
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	if !bytes.Equal(m.data[:4096], pattern(4096, 2)) {
		t.Fatal("the abandoned try won")
	}
}

// TestGivenUpIsNotDelivered checks that the undelivered data of an abandoned call never reaches the
// server, even when the path recovers.
func TestGivenUpIsNotDelivered(t *testing.T) {
	const calls = 8
	m := newMemoryExport(calls << 20)
	m.blocking = true
	free := make(chan struct{})
	var begun atomic.Int32
	wait := func(context.Context, string) error { begun.Add(1); <-free; return nil }
	m.before.Store(&wait)
	s := serve(t, nbd.Options{Open: openAlways(m), Limits: nbd.Limits{Window: 1}})
	c := dial(t, nbd.ClientOptions{Address: s.addr, Connections: 1, Window: calls})
	given, giveUp := context.WithCancel(ctx)
	var all sync.WaitGroup
	for i := range int64(calls) {
		all.Go(func() {
			err := c.Write(given, pattern(1<<20, 1), i<<20, false)
			// sent, or not yet
			if !errors.Is(err, protocol.ErrUnreachable) && !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
		})
	}
	eventually.True(t, "the first write", func() bool { return begun.Load() > 0 })
	time.Sleep(50 * time.Millisecond) // the others are in the kernels' buffers
	giveUp()
	all.Wait()
	time.Sleep(10 * time.Millisecond)
	close(free)
	time.Sleep(100 * time.Millisecond)
	if n := begun.Load(); n != 1 {
		t.Errorf("%d writes were begun after they had been given up", n-1)
	}
}
