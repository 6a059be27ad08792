package coordinator_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

// TestAcknowledgedAfterTheLogFailed cuts the path briefly while another sync writes the log. A
// change that the log lost must not be acknowledged.
func TestAcknowledgedAfterTheLogFailed(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			a, b := twoPaths(t, fs)
			v := mountWith(t, openDevice(t, a.Path), coordinator.Options{Epoch: 1, Failed: func(error) {}})
			if err := v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: mib}); err != nil {
				t.Fatal(err)
			}
			root, err := v.MountFD()
			if err != nil {
				t.Fatal(err)
			}
			v.OnStep(func(step string) {
				if step != "renamed" {
					return
				}
				cut := a.Limit(4096)
				// Another program's sync(2) may have written the log already, or have ended it just now.
				_ = unix.UtimesNanoAt(int(root.Fd()), ".", nil, 0)
				failed := unix.Syncfs(int(root.Fd()))
				if fixed := a.Limit(0); cut != nil || failed == nil || fixed != nil {
					t.Error(cut, failed, fixed)
				}
			})
			renamed := v.Rename(ctx, v.meta(), "a", "b")
			root.Close()
			v.Close(ctx)
			v.awaitUnmounted(t)
			next := mountWith(t, openDevice(t, b.Path), coordinator.Options{Epoch: 2, Twin: true})
			if _, err := next.Stat(ctx, "b"); err != nil && !errors.Is(renamed, protocol.ErrStale) {
				t.Errorf("%v, but: %v", renamed, err)
			}
		})
	}
}
