package link

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"

	"lunar/internal/eventually"
	"lunar/internal/memnet"
)

var testHello = Hello{Volume: "v", Copy: "c", Term: 7}

// manual is a session in memory whose requests complete when the test says so. Package copyserver tests real disks.
type manual struct {
	*Ending
	data []byte

	mu      sync.Mutex
	pending []*Request
	atOnce  bool
}

func newManual(size int) *manual { return &manual{Ending: NewEnding(), data: make([]byte, size)} }

func (m *manual) Disk() Disk { return Disk{int64(len(m.data)), 512, 4096} }
func (m *manual) Close()     { m.End(errClosed) }

func (m *manual) Submit(batch []*Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pending = append(m.pending, batch...)
	if m.atOnce {
		go func() { Complete(m.execute(m.take())) }()
	}
}

func (m *manual) take() []*Request {
	m.mu.Lock()
	defer m.mu.Unlock()
	taken := m.pending
	m.pending = nil
	return taken
}

// await takes the pending requests once there are n.
func (m *manual) await(t *testing.T, n int) []*Request {
	t.Helper()
	eventually.True(t, "the requests arrive", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return len(m.pending) >= n
	})
	return m.take()
}

func (m *manual) execute(batch []*Request) []*Request {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range batch {
		switch r.Err = m.Disk().Check(r); {
		case r.Err != nil:
		case r.Command == Read:
			copy(r.Data, m.data[r.Offset:])
		case r.Command == Write:
			copy(m.data[r.Offset:], r.Data)
		}
	}
	return batch
}

func (m *manual) admit(context.Context, Hello) (Session, error) { return m, nil }

// inbox receives requests.
type inbox chan *Request

func (in inbox) Complete(batch []*Request) {
	for _, r := range batch {
		in <- r
	}
}

func (in inbox) request(command Command, off int64, n int) *Request {
	r := &Request{Command: command, Offset: off, Length: int64(n), Receiver: in}
	if command == Read || command == Write {
		r.Data = Aligned(n)
	}
	return r
}

// serve returns the gate's end of a connection to Serve, and a channel for the result of Serve.
func serve(t testing.TB, admit AdmitFunc) (net.Conn, <-chan error) {
	near, far := memnet.Pipe()
	served := make(chan error, 1)
	go func() { served <- Serve(t.Context(), far, admit) }()
	t.Cleanup(func() { near.Close() })
	return near, served
}

func connect(t testing.TB, conn net.Conn) Session {
	t.Helper()
	s, err := Connect(t.Context(), conn, testHello)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func reasonOf(err error) Reason {
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return refusal.Reason
	}
	return 0
}
