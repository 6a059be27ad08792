//go:build invariants

package datapath

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
)

// auditedDeviceEnv names the device for the process that is expected to panic.
const auditedDeviceEnv = "LUNAR_TEST_AUDITED_DEVICE"

// TestAuditFindsAFreedBlock frees a granted block behind the coordinator's back.
func TestAuditFindsAFreedBlock(t *testing.T) {
	if device := os.Getenv(auditedDeviceEnv); device != "" {
		n := start(t, device, 1, overTheWire)
		im := n.create("a.img", mib)
		n.openAsNeighbour("a.img").write(pattern(mib, 1), 0)
		n.awaitGrant(im, 0)
		n.inspect("a.img", func(f *os.File) error {
			writable, err := os.OpenFile(filesystem.ProcPath(f), os.O_RDWR, 0)
			if err != nil {
				return err
			}
			defer writable.Close()
			return unix.Fallocate(int(writable.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, 4096)
		})
		time.Sleep(30 * time.Second)
		return
	}
	device := scratchDevice(t, filesystem.XFS, 400*mib).Path
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), auditedDeviceEnv+"="+device, "TMPDIR="+t.TempDir())
	out, err := child.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "BlocksStay: granted as [0,4096) Written") {
		t.Errorf("%v:\n%s", err, out)
	}
	waitUnused(t, device)
}
