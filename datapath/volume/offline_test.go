package volume

import (
	"errors"
	"testing"

	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

func TestCallsWaitForNoCoordinatorWhileGoingOffline(t *testing.T) {
	im, c := openGranted(t, func(r *uring.Ring) Lane { return r })
	v, answers := im.v, make(chan error, 2)
	startWaiting := func() {
		go func() { _, err := v.Space(t.Context()); answers <- err }()
		go func() { answers <- im.Discard(0, 4096) }()
		eventually.True(t, "both calls to wait", func() bool {
			return len(answers) > 0 || v.metadataCalls.Load() != 0 && v.Status().Stranded != 0
		})
	}
	expect := func(when string, want error) {
		t.Helper()
		for range cap(answers) {
			if err := <-answers; !errors.Is(err, want) {
				t.Errorf("%s: %v", when, err)
			}
		}
	}
	v.Orphan()
	startWaiting()
	v.GoOffline()
	expect("a call that waited", ErrOffline)
	startWaiting()
	expect("a later call", ErrOffline)
	v.StayOnline()
	startWaiting()
	if err := v.Follow(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	expect("online again", nil)
}
