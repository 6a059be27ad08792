package proxmox

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
)

// testClones clones a template eight times at once. Each task deactivates the template's disks
// when it is done, which the others still need.
func testClones(t *testing.T, a, _ pveNode) {
	s := a.testSite
	a.sh("mkdir -p /etc/pve/nodes/pve3/qemu-server") // a target takes no part in the cloning
	a.sh("qm create 100 --bios ovmf --efidisk0 san:1,efitype=4m --tpmstate0 san:1 --virtio0 san:0.0078125")
	diskOf := func(vmid int, drive string) string {
		return a.sh(fmt.Sprintf(`sed -n 's/^%s: \([^,]*\).*/\1/p' /etc/pve/nodes/*/qemu-server/%d.conf`, drive, vmid))
	}
	a.io(diskOf(100, "virtio0"), "write -P 1 0 8M")
	a.io(diskOf(100, "tpmstate0"), "write -P 2 0 4M")
	a.sh("qm template 100")

	const first, count = 101, 8
	done := make(chan error, count)
	for i := range count {
		go func() {
			_, err := a.trySh(fmt.Sprintf("qm clone 100 %d --target pve%d --full %d >&2", first+i, 2+i%2, i/2%2))
			done <- err
		}()
	}
	var errs []error
	for range count {
		errs = append(errs, <-done)
	}
	check(t, errors.Join(errs...))
	for _, drive := range []string{"efidisk0", "tpmstate0", "virtio0"} {
		want := s.content(diskOf(100, drive))
		for vmid := first; vmid < first+count; vmid++ {
			disk := diskOf(vmid, drive)
			if !bytes.Equal(s.content(disk), want) {
				t.Errorf("%s of %d differs from the template's", drive, vmid)
			}
			equal(t, "hosts of "+disk, s.hostsOf(disk), "")
		}
	}

	t.Log("Proxmox deactivates nothing after a clone on the same node")
	a.sh("qm clone 100 110; " + ageActivations)
	a.sweepUntil(nothingLeft)
	attached, err := s.api.Attachments(s.ctx, volume)
	check(t, err)
	equal(t, "attached disks", len(attached), 0)
	a.sh("rm -r /etc/pve/nodes/pve3")
	a.freeAll()
}
