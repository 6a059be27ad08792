package wire

import (
	"context"
	"errors"
	"testing"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

func changesOf(c *Client) map[string]func(context.Context) error {
	call := protocol.Call{Epoch: c.Epoch()}
	return map[string]func(context.Context) error{
		"bytes": func(ctx context.Context) error { return c.WriteBytes(ctx, call, []byte{1}, 0) },
		"copy":  func(ctx context.Context) error { return c.Copy(ctx, call, 0, call, layout.Range{}) },
		"compare and write": func(ctx context.Context) error {
			_, err := c.CompareAndWrite(ctx, call, nil, nil, 0, false)
			return err
		},
	}
}

// connectedClient returns a client whose calls do not have to wait for a connection.
func (p *testServer) connectedClient(t *testing.T) *Client {
	c := p.client()
	eventually.True(t, "a connection", func() bool { _, err := c.awaitConn(ctx, "test"); return err == nil })
	return c
}

// statedDeadlines is a DataPath that reports the deadline which it would state.
type statedDeadlines struct {
	protocol.DataPath
	deadlines chan time.Time
}

func (d statedDeadlines) Write(ctx context.Context, _ protocol.Call, _ []byte, _ int64, _ bool) error {
	return d.Unmap(ctx, protocol.Call{}, nil)
}

func (d statedDeadlines) Unmap(ctx context.Context, _ protocol.Call, _ []layout.Range) error {
	d.deadlines <- protocol.LimitOf(ctx).Stated.Time()
	return nil
}

func TestDeadlineTravelsWithAChange(t *testing.T) {
	p, deadlines := newTestServer(t), make(chan time.Time, 1)
	p.coord.called = func(ctx context.Context, _ string) error {
		deadlines <- protocol.LimitOf(ctx).Deadline
		return nil
	}
	began := time.Now()
	c := p.connectedClient(t)
	c.opts.Data = statedDeadlines{deadlines: deadlines}
	changes := changesOf(c)
	changes["write"] = func(ctx context.Context) error { return c.Write(ctx, protocol.Call{}, nil, 0, false) }
	changes["unmap"] = func(ctx context.Context) error { return c.Unmap(ctx, protocol.Call{}, nil) }
	for name, change := range changes {
		deadline := time.Now().Add(time.Hour)
		if err := change(protocol.WithLimit(ctx, protocol.Limit{Deadline: deadline})); err != nil {
			t.Fatal(name, err)
		}
		lag := time.Since(began) + 3*time.Millisecond // of a reading of the clock, at most
		if got := <-deadlines; got.Before(deadline.Add(-lag)) || got.After(deadline) {
			t.Errorf("%s: the deadline has moved by %v", name, got.Sub(deadline))
		}
		if name == "write" || name == "unmap" { // package mux does the rest
			continue
		}
		if err := change(ctx); err != nil {
			t.Fatal(name, err)
		}
		if got := <-deadlines; got.IsZero() || time.Until(got) > protocol.UnstatedWait {
			t.Errorf("%s without a limit: deadline %v", name, got)
		}
		err := change(protocol.WithLimit(ctx, protocol.Limit{Deadline: time.Now()}))
		if !errors.Is(err, protocol.ErrUnsent) || len(deadlines) != 0 {
			t.Fatalf("%s after its deadline: %v", name, err)
		}
	}
}

func TestDrainWaitsForAnUnansweredChange(t *testing.T) {
	for name, cause := range map[string]error{"aborted": protocol.ErrAbandoned, "cancelled": context.Canceled} {
		t.Run(name, func(t *testing.T) {
			p, finish := newTestServer(t), make(chan struct{})
			wanted, abandon := context.WithCancelCause(ctx)
			defer abandon(nil)
			p.coord.called = func(context.Context, string) error {
				abandon(cause)
				<-finish
				return nil
			}
			c := p.connectedClient(t)
			distant := protocol.Limit{Deadline: time.Now().Add(time.Hour)}
			err := changesOf(c)["bytes"](protocol.WithLimit(wanted, distant))
			if !errors.Is(err, protocol.ErrUnreachable) {
				t.Error(err)
			}
			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			if c.Drain(limited, protocol.Call{}) == nil {
				t.Error("drained while the change runs")
			}
			close(finish)
			eventually.True(t, "the drain", func() bool { return c.Drain(ctx, protocol.Call{}) == nil })
		})
	}
}
