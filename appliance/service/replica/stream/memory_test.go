package stream

import (
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/memory"
)

const ownBatches = memory.OwnBuffers / batchMemory

func TestShortMemorySlowsATransfer(t *testing.T) {
	for name, limit := range map[string]func(*testRig){
		"sender":   func(r *testRig) { r.opts.Memory = memory.NewBudget(0) },
		"receiver": func(r *testRig) { r.farMemory = memory.NewBudget(0) },
	} {
		inBubble(t, func(t *testing.T, r *testRig) {
			limit(r)
			var mu sync.Mutex
			writing, most := 0, 0
			count := func(n int) {
				mu.Lock()
				defer mu.Unlock()
				writing += n
				most = max(most, writing)
			}
			r.addNew(randomBytes(1, FirstConnections*smallBatch)).onWrite = func(context.Context) error {
				count(1)
				defer count(-1)
				time.Sleep(memoryPatience / FirstConnections)
				return nil
			}
			requests := make(chan struct{}, 10*FirstConnections)
			r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
				requests <- struct{}{}
				serve()
			}
			r.transfer()
			if most != ownBatches || len(requests) != FirstConnections {
				t.Errorf("%s: %d batches at once, and %d requests", name, most, len(requests))
			}
		})
	}
}

func TestWaitingBatchesEndWithASilentSender(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.farMemory = memory.NewBudget(0)
		r.addNew(make([]byte, mib))
		r.open()
		served, start := make(chan struct{}), time.Now()
		r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
			serve()
			served <- struct{}{}
		}
		for range FirstConnections {
			silent, w := io.Pipe()
			defer w.Close()
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, r.opts.URL, silent)
			req.ContentLength = mib
			go r.opts.Client.Do(req)
			go w.Write(zeroBlock[:readStep/2]) // which sends the header
		}
		for range FirstConnections {
			<-served
		}
		if took := time.Since(start); took > 2*stallLimit {
			t.Errorf("the last request ended after %v", took)
		}
	})
}

// stallUntilAllArrive gives the receiver no memory, and a disk that writes nothing until it has n batches.
func (r *testRig) stallUntilAllArrive(n int) {
	r.farMemory = memory.NewBudget(0)
	r.opts.Connections = n
	var arrived atomic.Int64
	all := make(chan struct{})
	r.addNew(randomBytes(1, int64(n)*smallBatch)).onWrite = func(context.Context) error {
		if arrived.Add(1) == int64(n) {
			close(all)
		}
		select {
		case <-all:
		case <-r.t.Context().Done():
		}
		return nil
	}
}

func TestBatchWaitsForMemoryOnlyForAWhile(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.stallUntilAllArrive(FirstConnections)
		began := time.Now()
		if r.transfer(); time.Since(began) != memoryPatience {
			t.Errorf("it took %v", time.Since(began))
		}
	})
}

// Linux ends a connection whose window stays closed for the user timeout.
func TestWaitingBatchKeepsItsTCPConnection(t *testing.T) {
	const userTimeout = 3 * time.Second
	set := func(level, option, value int) func(_, _ string, raw syscall.RawConn) error {
		return func(_, _ string, raw syscall.RawConn) error {
			return raw.Control(func(fd uintptr) {
				if err := unix.SetsockoptInt(int(fd), level, option, value); err != nil {
					t.Error(err)
				}
			})
		}
	}
	config := net.ListenConfig{Control: set(unix.SOL_SOCKET, unix.SO_RCVBUF, smallBatch/4)}
	l, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	dialer := net.Dialer{Control: set(unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))}
	r := newRigOn(t, l, func(ctx context.Context) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", l.Addr().String())
	})
	r.stallUntilAllArrive(2 * ownBatches)
	s := r.open()
	r.receiver.patience = userTimeout / 30
	r.finish(s)
}

func TestShortMemoryProvesNoConnections(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.opts.Memory = memory.NewBudget(0)
		r.addNew(randomBytes(1, 2*FirstConnections*smallBatch)).onWrite = func(context.Context) error {
			time.Sleep(quickBatch / 10)
			return nil
		}
		s := r.open()
		if r.finish(s); s.Connections() != FirstConnections {
			t.Errorf("%d connections", s.Connections())
		}
	})
}
