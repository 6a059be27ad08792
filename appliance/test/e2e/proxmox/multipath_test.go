package proxmox

import (
	"fmt"
	"testing"
)

// testMultipath takes a disk through failed paths, a resize, and activations that others have ended.
func testMultipath(t *testing.T, a, b pveNode) {
	s := a.testSite
	disk := a.alloc(100)
	list := []string{disk}
	a.sh("touch /etc/pve/local/qemu-server/100.conf")
	m := a.bootAndGrow(disk)
	a.await(pathsAre(2))
	a.call("volume_snapshot", disk, "running")
	a.refuses("stays active", "deactivate_volumes", list)
	b.refuses("in use on node pve1", "vdisk_free", disk)

	t.Log("a path fails, the disk grows, and the path returns")
	state := a.sh("ls /sys/block/sd*/device/state | head -1")
	a.sh("echo offline >" + state)
	m.write(8, "6M")
	a.call("volume_resize", disk, 12<<20, 1)
	m.qmp("block_resize", `"node-name":"disk","size":12582912`)
	m.write(9, "10M")
	a.sh("echo running >" + state)
	a.sweepUntil(pathsAre(2))
	m.Kill()

	t.Log("a deactivation has died after removing the device")
	a.await("multipath -F")
	a.io(disk, "read -P 9 10M 4k")
	equal(t, "after a deactivation", a.sh(leftovers)+s.hostsOf(disk), "")

	t.Log("the stopped guest has migrated, and its disk is still active here")
	a.call("activate_volumes", list)
	a.sh("mv /etc/pve/local/qemu-server/100.conf /etc/pve/nodes/pve2/qemu-server")
	b.call("volume_snapshot_rollback", disk, "running")
	// A write that waits here for a path must not reach the disk at its next activation.
	a.sh("{ dd if=/dev/zero of=" + a.call("path", disk) + " bs=1M seek=6 count=1 oflag=direct || touch failed; } &>/dev/null &")
	a.await("multipathd show paths raw format %t | grep -c failed | grep -x 2; test ! -e failed")
	device := a.call("map_volume", disk)
	a.await("test -e failed")
	equal(t, "size", a.sh("qemu-io -f raw -c 'read -q -P 7 6M 4k' "+device+"; blockdev --getsize64 "+device), fmt.Sprint(8<<20))
	a.sh("qemu-io -r -f raw -c 'read -P 7 6M 4k' " + a.call("map_volume", disk, "running"))
	b.call("vdisk_free", disk)
	a.sweepUntil(nothingLeft)
}
