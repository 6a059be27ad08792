package daemon

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// attachLoop attaches file to a loop device that lasts until the daemon has stopped.
func (b *testNode) attachLoop(file string) string {
	b.t.Helper()
	loop, err := loopdev.Attach(file, loopdev.Options{})
	must(b.t, err)
	b.t.Cleanup(func() { b.stop(); must(b.t, loop.Detach()) })
	b.config.Storage.Devices = append(b.config.Storage.Devices, loop.Path)
	return loop.Path
}

// The volume's file is renamed, and another disk gets its name and with that its identity.
func TestVolumeIsKnownByItsFileSystem(t *testing.T) {
	b, file := newTestNode(t), filepath.Join(t.TempDir(), "disk")
	must(t, exec.Command("truncate", "-s", "512M", file).Run())
	own := b.attachLoop(file)
	b.start()
	b.exportImage(own)
	must(t, qemuIO(t, b.portal(), "", "write -P 5 0 64k", "flush"))
	b.stop()
	must(t, os.Rename(file, file+".renamed"))
	must(t, exec.Command("mkfs.ext4", "-q", file, "64M").Run())
	other := b.attachLoop(file)
	b.start()
	eventually.True(t, "the data is there", func() bool { return qemuIO(t, b.portal(), "", "read -P 5 0 64k") == nil })
	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: other})
	apitest.WantRefusal(t, err, api.Exists, "two LUNs have the same identity")

	// If there is also a copy, only the user can say which device is the volume.
	b.stop()
	must(t, exec.Command("cp", "--sparse=always", file+".renamed", file+".copy").Run())
	copied := b.attachLoop(file + ".copy")
	v, err := b.start().Volume(t.Context(), "Volume1")
	if err != nil || v.State != api.StateAbsent || !strings.Contains(v.Reason, "--name Volume1") {
		t.Fatalf("%+v, %v", v, err)
	}
	_, err = b.client.AddVolume(t.Context(), api.AddVolume{Device: copied, Name: "Volume1"})
	must(t, err)
	must(t, qemuIO(t, b.portal(), "", "read -P 5 0 64k"))
	_, err = b.client.AddVolume(t.Context(), api.AddVolume{Device: own, Name: "Volume1"})
	apitest.WantRefusal(t, err, api.Exists, "still uses")
}

// nonReservingDisk acknowledges a reservation without making it.
type nonReservingDisk struct{ *reservedDisk }

func (nonReservingDisk) Reserve(context.Context, device.ReservationKey, device.ReservationType) error {
	return nil
}

func TestLUNThatKeepsNoReservation(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	disk := nonReservingDisk{&reservedDisk{paths: []string{"a"}, keys: map[string]device.ReservationKey{}}}
	openReservations = func(string) (volumes.ReservedLUN, error) { return disk, nil }
	b := newTestNode(t).inCluster()
	_, err := b.start().InitCluster(t.Context())
	must(t, err)
	v, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: b.disk(), Format: "xfs", AllowUnfenced: true})
	if err != nil || !strings.HasPrefix(v.Fencing, "lease") || !strings.Contains(v.Fencing, "machines stall") {
		t.Errorf("fenced by %q, %v", v.Fencing, err)
	}
}
