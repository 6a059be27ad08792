package members

import (
	"context"
	"crypto/x509"
	"net"
	"net/http/httptrace"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/bars"
	"lunar/internal/querytimeout"
)

// TestStatusQueriesShareConnections counts the TLS handshakes of many queries, and checks that a kept connection
// neither hides a node's stop nor its return.
func TestStatusQueriesShareConnections(t *testing.T) {
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	options := nodeOptions(t, "c")
	nodes := []*Manager{newNode(t, "a"), newNode(t, "b"), openNode(t, options)}
	formCluster(t, nodes)
	waitVoters(t, nodes[0], "a", "b", "c")

	var handshakes atomic.Int64
	ctx := httptrace.WithClientTrace(querytimeout.AtLeast(t.Context(), time.Minute),
		&httptrace.ClientTrace{TLSHandshakeStart: func() { handshakes.Add(1) }})
	var queries sync.WaitGroup
	for range 40 {
		queries.Go(func() {
			if alive := aliveMembers(ctx, t, nodes[0]); alive != len(nodes) {
				t.Errorf("%d nodes are alive, want %d", alive, len(nodes))
			}
		})
	}
	queries.Wait()
	if got, limit := handshakes.Load(), int64(pingConnections*len(nodes)); got > limit {
		t.Errorf("40 queries made %d handshakes, want at most %d", got, limit)
	}

	must(t, nodes[2].Close())
	mustWrite(t, nodes[0], "the other voters have a leader")
	if alive := aliveMembers(ctx, t, nodes[0]); alive != 2 {
		t.Errorf("%d nodes are alive after one has stopped, want 2", alive)
	}
	openNode(t, options)
	if alive := aliveMembers(ctx, t, nodes[0]); alive != 3 {
		t.Errorf("%d nodes are alive after the restart, want 3", alive)
	}
}

// A dial to a node that drops connection attempts lasts as long as its query allows, and no longer.
func TestPingDialFollowsQueryTimeout(t *testing.T) {
	t.Parallel()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(t, err)
	defer func() { must(t, listener.Close()) }()
	raw, err := listener.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { must(t, unix.Listen(int(fd), 0)) }))

	const allowed = 2 * pingTimeout
	ctx, cancel := context.WithTimeout(querytimeout.AtLeast(t.Context(), allowed), time.Minute)
	defer cancel()
	dial := new(Manager).newPingTransport(&nodeIdentity{ca: new(x509.Certificate)}).DialContext
	fillsBacklog, err := dial(ctx, "tcp", listener.Addr().String())
	must(t, err)
	defer func() { must(t, fillsBacklog.Close()) }()

	began := time.Now()
	_, err = dial(ctx, "tcp", listener.Addr().String())
	took := time.Since(began)
	if !os.IsTimeout(err) || took < allowed {
		t.Errorf("the dial ended after %v: %v", took, err)
	}
	bars.PromiseWithMargin(t, "a dial to a silent node", took, allowed+time.Second, 20*time.Second)
}

func aliveMembers(ctx context.Context, t *testing.T, db *Manager) (alive int) {
	st, err := db.Status(ctx)
	if err != nil {
		t.Error(err)
	}
	for _, m := range st.Members {
		alive += asInt(m.Alive)
	}
	return alive
}
