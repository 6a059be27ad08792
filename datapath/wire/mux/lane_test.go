package mux

import (
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
)

// TestCloseDropsUnsentData fills a socket whose peer does not read. After an orderly close, the kernel would deliver the
// rest whenever the peer reads again.
func TestCloseDropsUnsentData(t *testing.T) {
	l := lanesOf(uringtest.Open(t, uring.Options{}))[0]
	listener := must(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))
	near := must(new(net.Dialer).DialContext(t.Context(), "tcp", listener.Addr().String()))
	far := must(listener.Accept())
	expect(t, listener.Close(), nil)
	closed := make(chan struct{})
	expect(t, runOn(l, func() error {
		s := must(l.attach(near))
		s.Send([][]byte{make([]byte, 32<<20)}, func(error) {})
		s.Close(func() { close(closed) })
		return near.Close()
	}), nil)
	<-closed
	_, err := io.Copy(io.Discard, far)
	expect(t, err, unix.ECONNRESET)
	expect(t, far.Close(), nil)
}
