package nbd_test

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

func TestThereAndBack(t *testing.T) {
	m := newMemoryExport(64 << 20)
	c := dial(t, serve(t, nbd.Options{Open: openAlways(m)}).addr, "disk")
	for _, n := range []int{0, 1, 512, 4096, 70000, 1 << 20, nbd.MaxPayload} {
		want := pattern(n, byte(n))
		err := c.Write(ctx, want, 512)
		m.mu.RLock() // the race detector does not know that the reply orders this read
		stored := bytes.Equal(m.data[512:][:n], want)
		m.mu.RUnlock()
		if err != nil || !stored {
			t.Fatalf("write of %d bytes: %v", n, err)
		}
		got := make([]byte, n)
		if err := c.Read(ctx, got, 512); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("read of %d bytes: %v", n, err)
		}
	}
}

// TestManyCallers runs more goroutines on separate blocks than the server's window. Each must read its last write.
func TestManyCallers(t *testing.T) {
	const callers, rounds, block = 32, 60, 64 << 10
	s := serve(t, nbd.Options{Open: openAlways(newMemoryExport(callers * block)), Limits: nbd.Limits{Window: 8}})
	c := dial(t, s.addr, "disk")
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() {
			got := make([]byte, block)
			for round := range rounds {
				want := pattern(block, byte(i+round))
				if err := c.Write(ctx, want, int64(i*block)); err != nil {
					t.Error(err)
					return
				}
				if err := c.Read(ctx, got, int64(i*block)); err != nil || !bytes.Equal(got, want) {
					t.Errorf("caller %d, round %d: %v", i, round, err)
					return
				}
			}
		})
	}
	wg.Wait()
	if n := s.Connections(); n != 1 {
		t.Errorf("%d connections", n)
	}
}

func TestErrorsFromTheServer(t *testing.T) {
	m := newMemoryExport(1 << 20)
	s := serve(t, nbd.Options{Open: openAlways(m)})
	c := dial(t, s.addr, "disk")
	for _, x := range []struct{ is, want error }{
		{unix.ENOSPC, unix.ENOSPC}, {unix.EDQUOT, unix.ENOSPC}, {unix.EROFS, unix.EPERM}, {unix.EBADE, unix.EIO},
		{protocol.ErrStale, protocol.ErrStale}, {errors.New("odd"), unix.EIO}, {unix.EOPNOTSUPP, unix.EINVAL},
		{errors.Join(errors.New("image a"), protocol.ErrLoading), protocol.ErrLoading},
	} {
		m.fail.Store(&x.is)
		for what, err := range map[string]error{
			"read": c.Read(ctx, make([]byte, 512), 0), "write": c.Write(ctx, make([]byte, 512), 0),
		} {
			if !errors.Is(err, x.want) {
				t.Errorf("%s with %v: got %v, want %v", what, x.is, err, x.want)
			}
		}
	}
	m.fail.Store(nil)
	for what, x := range map[string]struct{ err, want error }{
		"read beyond":  {c.Read(ctx, make([]byte, 1024), 1<<20-512), unix.EINVAL},
		"write beyond": {c.Write(ctx, make([]byte, 1024), 1<<20-512), unix.ENOSPC},
		"too long":     {c.Write(ctx, make([]byte, nbd.MaxPayload+1), 0), unix.EINVAL},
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

// TestCancelledCall checks that a cancelled call ends its connection, and that the next call opens another.
func TestCancelledCall(t *testing.T) { synctest.Test(t, testCancelledCall) }

func testCancelledCall(t *testing.T) {
	m := newMemoryExport(1 << 20)
	copy(m.data, pattern(1<<20, 3))
	c := dial(t, serveInMemory(t, nbd.Options{Open: openAlways(m)}).addr, "disk")
	entered, release := m.block("read")
	short, cancel := context.WithCancel(ctx)
	buf := make([]byte, 4096)
	failed := make(chan error, 1)
	go func() { failed <- c.Read(short, buf, 0) }()
	<-entered
	cancel()
	if err := <-failed; !errors.Is(err, context.Canceled) || !errors.Is(err, protocol.ErrUnreachable) {
		t.Fatal(err)
	}
	release()
	synctest.Wait()
	if m.closed.Load() != 1 || !bytes.Equal(buf, make([]byte, 4096)) {
		t.Fatal("the connection has outlived its cancelled call")
	}
	if err := c.Read(ctx, buf, 4096); err != nil || !bytes.Equal(buf, m.data[4096:8192]) {
		t.Fatal("the next call:", err)
	}
}

func TestCloseFailsCalls(t *testing.T) { synctest.Test(t, testCloseFailsCalls) }

func testCloseFailsCalls(t *testing.T) {
	m := newMemoryExport(1 << 20)
	c := dial(t, serveInMemory(t, nbd.Options{Open: openAlways(m)}).addr, "disk")
	entered, release := m.block("write")
	defer release()
	failed := make(chan error, 1)
	go func() { failed <- c.Write(ctx, pattern(512, 1), 0) }()
	<-entered
	c.Close()
	if err := <-failed; !errors.Is(err, nbd.ErrClosed) {
		t.Error("a call in flight:", err)
	}
	if err := c.Write(ctx, pattern(512, 1), 0); !errors.Is(err, nbd.ErrClosed) {
		t.Error("a later call:", err)
	}
}
