package nbd_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
)

// limitRecorder is an export that reports the limit of each change, of a transfer too.
type limitRecorder struct {
	*memoryExport
	limits chan protocol.Limit
}

func serveLimitRecorder(t *testing.T, name string) (limitRecorder, *nbd.Client) {
	x := limitRecorder{newMemoryExport(1 << 20), make(chan protocol.Limit, 2)}
	record := func(ctx context.Context, _ string) error {
		x.limits <- protocol.LimitOf(ctx)
		return nil
	}
	x.before.Store(&record)
	s := serve(t, nbd.Options{Open: func(context.Context, string, nbd.Peer) (nbd.Export, error) { return x, nil }})
	return x, dial(t, nbd.ClientOptions{Address: s.addr, Export: nbd.Plain(name)})
}

func (x limitRecorder) Carrier(func([]*protocol.Transfer)) nbd.Carrier { return x }

func (x limitRecorder) Start(batch []*protocol.Transfer) []*protocol.Transfer {
	x.limits <- batch[0].Limit
	return batch
}

func TestDeadlineTravelsWithANodesChange(t *testing.T) {
	x, c := serveLimitRecorder(t, nodeName(1, 1).String())
	const wait = time.Minute
	began := time.Now()
	limited := protocol.WithLimit(ctx, protocol.Limit{Deadline: began.Add(wait)})
	expect := func(what string) protocol.Limit {
		t.Helper()
		got := <-x.limits
		if got.Deadline.Before(began.Add(wait-time.Millisecond)) || time.Until(got.Deadline) > wait {
			t.Errorf("%s may wait for %v", what, got.Deadline.Sub(began))
		}
		return got
	}
	if err := c.Write(limited, pattern(512, 1), 0, false); err != nil {
		t.Fatal(err)
	}
	if expect("a transfer") != expect("its blocking repetition") {
		t.Error("the repetition has a new limit")
	}
	if err := c.Unmap(limited, 0, 512); err != nil {
		t.Fatal(err)
	}
	expect("an unmap")
}

// A node of an older release states no deadline, but sends a returned change again. A tool does not.
func TestChangeWithoutADeadline(t *testing.T) {
	for name, limited := range map[string]bool{nodeName(1, 1).String(): true, "v/ab": false} {
		x, c := serveLimitRecorder(t, name)
		if err := c.Unmap(ctx, 0, 512); err != nil {
			t.Fatal(err)
		}
		got := (<-x.limits).Deadline
		if got.IsZero() == limited || time.Until(got) > protocol.UnstatedWait {
			t.Errorf("%s: deadline %v", name, got)
		}
	}
}

func TestLateChangeIsNotSent(t *testing.T) {
	x, c := serveLimitRecorder(t, nodeName(1, 1).String())
	aborted := new(atomic.Bool)
	aborted.Store(true)
	for _, limit := range []protocol.Limit{{Deadline: time.Now()}, {Aborted: aborted}} {
		err := c.Write(protocol.WithLimit(ctx, limit), pattern(512, 1), 0, false)
		if !errors.Is(err, protocol.ErrUnsent) || len(x.limits) != 0 {
			t.Fatal(err)
		}
	}
	if err := c.Unmap(ctx, 0, 512); err != nil {
		t.Error("the next change:", err)
	}
}

func TestLostConnectionAbortsItsTransfers(t *testing.T) {
	x, c := serveLimitRecorder(t, nodeName(1, 1).String())
	entered, release := x.block("write")
	defer release()
	wanted, abandon := context.WithCancel(ctx)
	answer := make(chan error, 1)
	go func() { answer <- c.Write(wanted, pattern(512, 1), 0, false) }()
	<-entered
	limit := <-x.limits
	if limit.IsAborted() {
		t.Error("aborted from the start")
	}
	abandon()
	if err := <-answer; errors.Is(err, protocol.ErrUnsent) {
		t.Error("a write that was sent:", err)
	}
	eventually(t, "the abort", limit.IsAborted)
}
