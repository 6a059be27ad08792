package memnet

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestPipeBuffersUntilItIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := Pipe()
		began := time.Now()
		a.SetDeadline(began.Add(time.Hour))
		n, err := a.Write(make([]byte, room+1))
		if n != room || !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != time.Hour {
			t.Errorf("wrote %d bytes in %v: %v", n, time.Since(began), err)
		}
		a.Close()
		if got, err := io.ReadAll(b); len(got) != room || err != nil {
			t.Errorf("read %d bytes: %v", len(got), err)
		}
		if _, err := b.Write([]byte{1}); !errors.Is(err, syscall.EPIPE) {
			t.Error("a write to a closed end:", err)
		}
	})
}

func TestListenerAcceptsUntilItIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, dial := Listen(), Or(nil)
		go l.Accept()
		if _, err := dial(t.Context(), "tcp", l.Addr().String()); err != nil {
			t.Error(err)
		}
		l.Close()
		if _, err := dial(t.Context(), "tcp", l.Addr().String()); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Error(err)
		}
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	})
}
