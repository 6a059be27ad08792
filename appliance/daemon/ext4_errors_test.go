package daemon

import (
	"os/exec"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/internal/eventually"
)

// Errors that the kernel has recorded in an ext4 superblock are reported.
func TestExt4ErrorsAreReported(t *testing.T) {
	b := newTestNode(t)
	dev := b.disk()
	for _, command := range [][]string{
		{"mkfs.ext4", "-q", "-F", dev},
		{"debugfs", "-w", "-R", "set_super_value error_count 3", dev},
	} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Skipf("%v: %v: %s", command, err, out)
		}
	}
	c := b.start()
	_, err := c.AddVolume(t.Context(), api.AddVolume{Device: dev})
	must(t, err)
	var v api.VolumeDetail
	eventually.True(t, "the errors are told", func() bool {
		v, err = c.Volume(t.Context(), "Volume1")
		return err == nil && strings.Contains(v.Reason, "3 so far")
	})
	if !strings.Contains(v.Reason, "lunarctl volume repair Volume1") || v.State != api.Direct {
		t.Errorf("%s: %s", v.State, v.Reason)
	}
}
