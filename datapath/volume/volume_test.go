package volume

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// The tests with a coordinator are in appliance/test/e2e/datapath.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestWorkersRunEverything(t *testing.T) {
	w := newWorkers(3)
	var ran atomic.Int32
	for range 100 {
		w.run(func() { ran.Add(1) })
	}
	w.stop()
	if ran.Load() != 100 {
		t.Fatalf("ran %d of 100", ran.Load())
	}
}

func TestReasonNames(t *testing.T) {
	if got := (UserRequest | InitialisingLayout).String(); got != "UserRequest,InitialisingLayout" || Reason(0).String() != "" {
		t.Fatal(got)
	}
}

func TestOptionsAreChecked(t *testing.T) {
	if _, err := Open(context.Background(), Options{}); !errors.Is(err, unix.EINVAL) {
		t.Fatal(err)
	}
}

// testVolume has neither lanes nor a disk.
func testVolume(epoch uint64) *Volume {
	v := &Volume{opts: Options{Log: slog.New(slog.DiscardHandler)}, images: map[protocol.ImageID]*Image{}}
	v.term.Store(newTerm(nil, epoch))
	return v
}

func wholeGrant(epoch uint64) protocol.Grant {
	return protocol.Grant{Call: protocol.Call{Image: 1, Epoch: epoch}, Generation: 1, Size: 8192, Range: layout.Range{Len: 8192}}
}

// TestGrantsBeforeTheFirstCountsAreKept delivers a recall and its grant before activate.
func TestGrantsBeforeTheFirstCountsAreKept(t *testing.T) {
	v := testVolume(1)
	im := newImage(v, "a")
	a := im.newAttachment(v.term.Load())
	r := layout.Range{Len: 4096}
	if err := a.Recall(context.Background(), protocol.Recall{Call: protocol.Call{Epoch: 1}, Number: 1, Range: r}); err != nil {
		t.Fatal(err)
	}
	a.Publish(protocol.Grant{Call: protocol.Call{Epoch: 1}, Generation: 2, Size: 8192, Range: r, Ends: 1,
		Extents: []layout.Extent{{DevOff: 1 << 20, Len: 4096, State: layout.Written}}})
	if err := a.activate(wholeGrant(1), 1); err != nil {
		t.Fatal(err)
	}
	if e, _ := im.Layout().At(0); e.State != layout.Written || im.view.Load().Recalls() != 0 {
		t.Fatalf("%v, %d recalls", e, im.view.Load().Recalls())
	}
}

// TestTermsDoNotMix follows an image through a change of term, message by message.
func TestTermsDoNotMix(t *testing.T) {
	ctx, v := context.Background(), testVolume(1)
	im := newImage(v, "a")
	old := im.newAttachment(v.term.Load())
	if err := old.activate(wholeGrant(1), 1); err != nil {
		t.Fatal(err)
	}
	v.images[1] = im
	first, second := layout.Range{Len: 4096}, layout.Range{Off: 4096, Len: 4096}
	recall := func(epoch, number uint64, r layout.Range) protocol.Recall {
		return protocol.Recall{Call: protocol.Call{Epoch: epoch}, Number: number, Range: r}
	}
	ends := func(epoch, generation, number uint64, r layout.Range) protocol.Grant {
		return protocol.Grant{Call: protocol.Call{Epoch: epoch}, Generation: generation, Size: 8192, Range: r, Ends: number}
	}
	if err := old.Recall(ctx, recall(1, 7, first)); err != nil || !im.view.Load().Waits(first) {
		t.Fatal(err)
	}
	v.term.Store(newTerm(nil, 2))
	next := im.newAttachment(v.term.Load())
	if err := next.Recall(ctx, recall(2, 7, second)); err != nil || !im.view.Load().Waits(second) {
		t.Fatal("RecallBeforeChange: I/O goes on by the old view in a range that the new term took back", err)
	}
	if old.Publish(ends(1, 2, 7, second)); !im.view.Load().Waits(second) {
		t.Fatal("EpochOrder: an old coordinator's grant ended a new one's recall")
	}
	if err := old.Recall(ctx, recall(1, 8, second)); !errors.Is(err, protocol.ErrStale) {
		t.Fatal("EpochOrder: an old coordinator was given something back:", err)
	}
	if err := next.activate(wholeGrant(2), 1); err != nil {
		t.Fatal(err)
	}
	if view := im.view.Load(); view.Waits(first) || !view.Waits(second) {
		t.Fatal("a recall of the old term goes on, or one of the new has ended")
	}
	if next.Publish(ends(2, 2, 7, second)); im.view.Load().Waits(second) {
		t.Fatal("not granted")
	}
	if err := next.Recall(ctx, recall(2, 7, second)); err != nil || im.view.Load().Waits(second) {
		t.Fatal("a recall that was asked again after its end would never end", err)
	}
	if err := old.Recall(ctx, recall(1, 9, first)); err != nil || im.view.Load().Waits(first) {
		t.Fatal("what was left holds nothing", err)
	}
}

// detachRecorder is a connection that records which holders were detached.
type detachRecorder struct {
	protocol.Coordinator
	detached []protocol.HolderID
}

func (r *detachRecorder) Detach(_ context.Context, _ protocol.Call, h protocol.HolderID) error {
	r.detached = append(r.detached, h)
	return nil
}

// TestDetachGoesToWhoGranted checks that Detach uses the granting connection. Each connection
// numbers its own holders, so on another it would remove a live holder, which would then miss
// recalls.
func TestDetachGoesToWhoGranted(t *testing.T) {
	first, second := &detachRecorder{}, &detachRecorder{}
	v := testVolume(1)
	v.opts.Redirected = time.Second
	v.term.Store(newTerm(first, 1))
	im := newImage(v, "a")
	old := im.newAttachment(v.term.Load())
	if err := old.activate(wholeGrant(1), 1); err != nil {
		t.Fatal(err)
	}
	v.term.Store(newTerm(second, 1)) // another connection, after this node was expelled
	next := im.newAttachment(v.term.Load())
	if err := next.activate(wholeGrant(1), 1); err != nil {
		t.Fatal(err)
	}
	if err := v.sendDetach(t.Context(), old); err != nil || len(second.detached) != 0 || len(first.detached) != 0 {
		t.Fatalf("%v: the old holder's end was told to %v and %v", err, first.detached, second.detached)
	}
	if err := v.sendDetach(t.Context(), next); err != nil || len(second.detached) != 1 || second.detached[0] != 1 {
		t.Fatalf("%v: the new holder's end was told to %v", err, second.detached)
	}
}

// TestGrantedWhilePausedDoesNotCount: the node may have been expelled since.
func TestGrantedWhilePausedDoesNotCount(t *testing.T) {
	v := testVolume(1)
	im := newImage(v, "a")
	a := im.newAttachment(v.term.Load())
	if err := a.activate(wholeGrant(1), 1); err != nil || im.view.Load().Paused {
		t.Fatal(err)
	}
	v.images[1] = im
	v.pause(LeaseLost)
	if !im.view.Load().Paused {
		t.Fatal("not paused")
	}
	b := im.newAttachment(v.term.Load())
	v.pauseReasons.Store(0)
	v.pauses.Add(1)
	if err := b.activate(wholeGrant(1), 2); err != nil || !im.view.Load().Paused || !im.stale.Load() {
		t.Fatal("I/O goes on by a grant of before the Resume", err)
	}
	if err := im.newAttachment(v.term.Load()).activate(wholeGrant(1), 3); err != nil || im.view.Load().Paused || im.stale.Load() {
		t.Fatal("still paused", err)
	}
}

func TestStates(t *testing.T) {
	for _, c := range []struct {
		s              Status
		redirected     Reason
		paused, noPath bool
		want           State
	}{
		{want: Direct},
		{s: Status{Orphan: true}, want: Direct},
		{s: Status{Waiting: 1}, want: Paused},
		{redirected: UserRequest, want: Redirected},
		{redirected: NoDiskConnectivity, want: Redirected},
		{redirected: NoDiskConnectivity, noPath: true, want: Unavailable},
		{redirected: NoDiskConnectivity, s: Status{Orphan: true}, want: Unavailable},
		{redirected: UserRequest, noPath: true, want: Redirected},
		{paused: true, want: Paused},
		{paused: true, redirected: UserRequest, want: Paused},
	} {
		if got := stateOf(c.s, c.redirected, c.paused, c.noPath); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
