package wire

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
	"lunar/internal/eventually"
)

// fakeLocks is the locking part of fakeCoordinator. AwaitLock blocks until the call ends.
type fakeLocks struct {
	mu      sync.Mutex // guards what follows
	asked   []protocol.LockRequest
	claimed []protocol.Claim
	waiting int
}

func (l *fakeLocks) Lock(_ context.Context, node protocol.NodeID, r protocol.LockRequest) (protocol.LockAnswer, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asked = append(l.asked, r)
	return protocol.LockAnswer{By: protocol.Blocker{Node: node, PID: 3, Lock: r.Want.Locks[0]}}, nil
}

func (l *fakeLocks) AwaitLock(ctx context.Context, _ protocol.NodeID, _ protocol.LockRequest) error {
	l.mu.Lock()
	l.waiting++
	l.mu.Unlock()
	<-ctx.Done()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting--
	return ctx.Err()
}

func (l *fakeLocks) waits() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.waiting
}

func (l *fakeLocks) ClaimLocks(_ context.Context, _ protocol.NodeID, _ uint64, c protocol.Claim) (protocol.Claimed, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.claimed = append(l.claimed, c)
	return protocol.Claimed{Since: 9, Lost: c.Held[1:]}, nil
}

func someLocks(n int) protocol.Held {
	h := protocol.Held{Owner: protocol.LockOwner{Flock: true, Number: 1<<64 - 1}, PID: 1<<32 - 1}
	for i := range int64(n) {
		last := protocol.LastByte - 2*i
		h.Locks = append(protocol.LockSet{{First: last, Last: last, Exclusive: i%2 == 0}}, h.Locks...)
	}
	return h
}

func TestLocksArriveWhole(t *testing.T) {
	p := newTestServer(t)
	c := p.client()
	r := protocol.LockRequest{Call: protocol.Call{Image: 3, Epoch: 5}, Claim: 4, Test: true, Want: someLocks(5)}
	a, err := c.Lock(ctx, "n2", r)
	if want := (protocol.Blocker{Node: "n2", PID: 3, Lock: r.Want.Locks[0]}); err != nil ||
		a.By != want || !reflect.DeepEqual(p.coord.asked[0], r) {
		t.Error(a, err, p.coord.asked)
	}
	claim := protocol.Claim{Number: 7, Since: 8}
	for image := range protocol.ImageID(protocol.MaxNodeLocks) { // the largest allowed claim
		claim.Held = append(claim.Held, protocol.FileHeld{Image: 1<<64 - 1 - image, Held: someLocks(1)})
	}
	got, err := c.ClaimLocks(ctx, "n2", 5, claim)
	if err != nil || got.Since != 9 || len(got.Lost) != len(claim.Held)-1 ||
		got.Lost[0].Owner != claim.Held[1].Owner || got.Lost[0].Image != claim.Held[1].Image {
		t.Fatal(len(got.Lost), err)
	}
	if !reflect.DeepEqual(p.coord.claimed[0], claim) {
		t.Error("the claim is another")
	}
}

// TestLockWaitsHoldNoCalls checks that other calls work while Limits.Waits is exhausted.
func TestLockWaitsHoldNoCalls(t *testing.T) {
	p := newTestServer(t)
	c := p.client()
	waits, end := context.WithCancel(ctx)
	var all sync.WaitGroup
	for range (Limits{}).withDefaults().Waits {
		all.Go(func() {
			if err := c.AwaitLock(waits, "n2", protocol.LockRequest{}); !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
		})
	}
	eventually.True(t, "all waits", func() bool { return p.coord.waits() >= (Limits{}).withDefaults().Waits })
	soon, cancel := context.WithTimeout(ctx, eventually.Limit)
	defer cancel()
	if _, err := c.Space(soon); err != nil {
		t.Error(err)
	}
	end()
	all.Wait()
	eventually.True(t, "the end of the waits", func() bool { return p.coord.waits() == 0 })
}

// FuzzLockRequest decodes arbitrary lock requests. An accepted one must be valid, survive a round
// trip and leave a coordinator's lock table consistent.
func FuzzLockRequest(f *testing.F) {
	for _, h := range []protocol.Held{{}, someLocks(1), someLocks(4)} {
		b, err := proto.Marshal(&wirepb.ClaimRequest{Number: 1,
			Held: []*wirepb.FileHeld{fileHeldOut(protocol.FileHeld{Image: 1, Held: h})}})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var m wirepb.ClaimRequest
		if proto.Unmarshal(b, &m) != nil {
			return
		}
		c, err := claimIn(&m)
		if err != nil {
			if !errors.Is(err, errMalformed) {
				t.Fatal(err)
			}
			return
		}
		table := protocol.NewLockTable()
		_, _, _ = table.Claim("n", c, true)
		for _, h := range c.Held {
			if back, err := heldIn(heldOut(h.Held)); err != nil || !reflect.DeepEqual(back, h.Held) {
				t.Fatalf("%+v came back as %+v: %v", h, back, err)
			}
			r := protocol.LockRequest{Call: protocol.Call{Image: h.Image}, Claim: c.Number, Want: h.Held}
			if _, _, err := table.Set("another", r, true); err != nil && !errors.Is(err, unix.ENOLCK) &&
				!errors.Is(err, protocol.ErrStale) {
				t.Fatal(err)
			}
		}
		table.Forget("n")
		table.Forget("another")
		if len(c.Held) > 0 {
			everything := protocol.Held{Locks: protocol.LockSet{{Last: protocol.LastByte, Exclusive: true}}}
			if a := table.Test("third", protocol.LockRequest{Call: protocol.Call{Image: c.Held[0].Image}, Want: everything},
				true); !a.Granted {
				t.Fatal("something is left:", a)
			}
		}
	})
}
