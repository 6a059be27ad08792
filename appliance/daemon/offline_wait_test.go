package daemon

import (
	"errors"
	"testing"

	"lunar/appliance/api"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

// No coordinator follows the hand-over, and the volume cannot go offline while a call has borrowed it.
func TestGoingOfflineFailsTheCallsThatWaitForACoordinator(t *testing.T) {
	for name, leave := range map[string]func(b *testNode) error{
		"offline": func(b *testNode) error { return b.daemon.parts.reconciler.TakeVolumesOffline(t.Context()) },
		"stop":    func(b *testNode) error { return b.daemon.parts.reconciler.StopAll(t.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestNode(t)
			_, err := b.start().AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs"})
			must(t, err)
			att, release := b.daemon.parts.volumes.All()[0].Borrow()
			left := make(chan error)
			go func() { left <- leave(b) }()
			eventually.True(t, "the hand-over", func() bool { return att.IO.Status().Orphan })
			_, err = att.IO.List(t.Context())
			release()
			if !errors.Is(err, volume.ErrClosed) {
				t.Error(err)
			}
			must(t, <-left)
		})
	}
}
