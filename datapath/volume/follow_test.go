package volume

import (
	"context"
	"errors"
	"testing"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
)

// TestFollowWaitsForOlderIO: a term is not acknowledged while I/O by an older layout is in flight.
// The new coordinator has not granted its blocks, and would free them without a recall.
func TestFollowWaitsForOlderIO(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	var write protocol.PendingIO
	flights := &im.lanes[0].direct
	if err := im.v.post(t.Context(), 0, func() { flights.Begin(&write, layout.Range{Len: 4096}) }); err != nil {
		t.Fatal(err)
	}
	im.v.Orphan()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := im.v.Follow(ctx, c); err == nil {
		t.Error("the term was acknowledged beside a write")
	}
	if err := errors.Join(im.v.post(t.Context(), 0, func() { flights.End(&write) }), im.v.Follow(t.Context(), c)); err != nil {
		t.Fatal(err)
	}
}

// A pause that ends with the coordinator's first answer needs no second attach of the images.
func TestPauseEndsBeforeImagesAreAttached(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	if err := im.v.Suspend(t.Context(), InitialisingLayout); err != nil {
		t.Fatal(err)
	}
	err := im.v.FollowAndNotify(t.Context(), c, func() {
		if !im.v.term.Load().claimed.Load() {
			t.Error("the coordinator has not answered yet")
		}
		im.v.Resume(InitialisingLayout)
	})
	if err != nil || im.view.Load().Paused {
		t.Errorf("the image is still paused: %v", err)
	}
}
