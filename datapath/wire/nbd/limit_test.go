package nbd_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
	"lunar/internal/eventually"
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

func (x limitRecorder) Carrier(int, func([]*protocol.Transfer)) nbd.Carrier { return x }

func (x limitRecorder) Start(batch []*protocol.Transfer) []*protocol.Transfer {
	x.limits <- batch[0].Limit
	return batch
}

// limitUntil returns a limit for a server in this process.
func limitUntil(deadline time.Time) protocol.Limit {
	return protocol.Limit{Deadline: deadline, Stated: protocol.StampOf(deadline)}
}

// A slow write has all of the server's buffers. The next one waits for a buffer, and the one behind
// it in the socket.
func TestDeadlinePassesInTheServersSocket(t *testing.T) {
	synctest.Test(t, testDeadlinePassesInTheServersSocket)
}

func testDeadlinePassesInTheServersSocket(t *testing.T) {
	time.Sleep(time.Until(protocol.Stamp(0).Time())) // the fake clock begins before the stamps, which are never negative
	x := newMemoryExport(nbd.MaxPayload)
	var calls atomic.Int32
	entered, release := make(chan struct{}), make(chan struct{})
	before := func(ctx context.Context, _ string) error {
		if calls.Add(1) == 1 {
			close(entered)
			<-release
		} else if protocol.LimitOf(ctx).Passed() { // as the coordinator does
			return protocol.ErrUnsent
		}
		return nil
	}
	x.before.Store(&before)
	s := serveInMemory(t, nbd.Options{Limits: nbd.Limits{Memory: nbd.MaxPayload},
		Open: func(context.Context, string, nbd.Peer) (nbd.Export, error) { return x, nil }})
	c := dial(t, nbd.ClientOptions{Address: s.addr, Export: nbd.Plain(nodeName(1, 1).String()), Connections: 1})
	slow, late := make(chan error, 1), make(chan error, 2)
	go func() { slow <- c.Write(ctx, make([]byte, nbd.MaxPayload), 0, false) }()
	<-entered
	limit := limitUntil(time.Now().Add(time.Second))
	for range cap(late) {
		go func() { late <- c.Write(protocol.WithLimit(ctx, limit), pattern(4096, 1), 0, false) }()
	}
	eventually.True(t, "the deadline", limit.Passed)
	close(release)
	for range cap(late) {
		if err := <-late; !errors.Is(err, protocol.ErrStale) { // as which NBD returns a change
			t.Errorf("a write after its deadline: %v", err)
		}
	}
	if err := <-slow; err != nil {
		t.Error(err)
	}
}

func TestDeadlineTravelsWithANodesChange(t *testing.T) {
	x, c := serveLimitRecorder(t, nodeName(1, 1).String())
	const wait = time.Minute
	began := time.Now()
	limited := protocol.WithLimit(ctx, limitUntil(began.Add(wait)))
	expect := func(what string) protocol.Limit {
		t.Helper()
		got := <-x.limits
		if got.Deadline.Before(began.Add(wait-17*time.Millisecond)) || time.Until(got.Deadline) > wait {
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
	eventually.True(t, "the abort", limit.IsAborted)
}
