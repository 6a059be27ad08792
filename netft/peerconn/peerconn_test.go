package peerconn

import (
	"net"
	"testing"

	"lunar/internal/eventually"
)

func TestNothingIsReadAfterReset(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, reset := range []bool{false, true} {
		client, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		server, err := Listener{l}.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		client.Write([]byte("request"))
		if reset {
			client.(*net.TCPConn).SetLinger(0)
		}
		client.Close()
		eventually.True(t, "the reset", func() bool { return !reset || server.(incomingConn).wasReset() })
		if n, err := server.Read(make([]byte, 16)); (n == 0) != reset {
			t.Errorf("reset %v: read %d bytes, %v", reset, n, err)
		}
	}
}
