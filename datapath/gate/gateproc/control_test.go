package gateproc

import (
	"context"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/internal/eventually"
)

func connectTo(t testing.TB, handle handler) *controlSocket {
	ours, file, err := socketPair(unix.SOCK_SEQPACKET)
	must(t, err)
	theirs, err := takeSocket(file)
	must(t, err)
	c := newControlSocket(ours)
	go newControlSocket(theirs).serve(handle)
	t.Cleanup(func() { c.close(errors.New("the test has ended")) })
	return c
}

func TestAbandonedCallKeepsItsTurnAndItsPlaceInTheBound(t *testing.T) {
	events, finish := make(chan operation, 3), make(chan struct{})
	c := connectTo(t, func(ctx context.Context, r request) (reply, error) {
		events <- r.Op
		if r.Op == opOpen {
			<-ctx.Done()
			<-finish
		}
		return reply{}, nil
	})
	turn := make(semaphore, 1)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-events
		cancel()
	}()
	_, err := c.call(ctx, turn, request{Op: opOpen, undo: &request{Op: opRemove}})
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if len(turn) != 1 || len(c.calls) != 1 {
		t.Error("the call no longer counts")
	}
	close(finish)
	_, err = c.call(t.Context(), turn, request{Op: opCover})
	must(t, err)
	if first := <-events; first != opRemove {
		t.Errorf("%q has overtaken the undoing", first)
	}
	eventually.True(t, "the end of all calls", func() bool { return len(c.calls) == 0 })
}

func TestOversizedRequestIsRefused(t *testing.T) {
	c := connectTo(t, func(context.Context, request) (reply, error) { return reply{}, nil })
	_, err := c.call(t.Context(), nil, request{Data: make([]byte, maxMessage)})
	wantError(t, err, "the limit is")
	_, err = c.call(t.Context(), nil, request{})
	must(t, err)
}
