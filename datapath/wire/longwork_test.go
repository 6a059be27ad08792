package wire

import (
	"context"
	"testing"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A clone goes on when its connection breaks. The node must answer for its other images meanwhile.
func TestNextTurnWaitsForNoLongWork(t *testing.T) {
	p := newTestServer(t)
	r, c := p.coord.image(t, "other", 10), p.client()
	attach(t, c, "other")
	began, release, failed := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	defer close(release)
	p.coord.called = func(ctx context.Context, operation string) error {
		if operation == `revert `+(protocol.Key{1}).String()+` "s" "a"` {
			protocol.ReportLongWork(ctx)
			close(began)
			<-release
		}
		return nil
	}
	go func() { failed <- c.Revert(ctx, protocol.Meta{Key: protocol.Key{1}, Epoch: 5}, "s", "a") }()
	<-began
	p.disconnect()
	<-failed
	p.reconnect()
	at := layout.Range{Len: 4096}
	if err := p.coord.change(ctx, r, at, hole(at)); err != nil {
		t.Error(err)
	}
}
