package members

import (
	"context"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"testing"
	"time"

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
