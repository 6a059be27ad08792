package proxmox

import (
	"fmt"
	"os"
	"testing"

	"lunar/datapath/device/loopdev"
)

// TestPVEMultipath uses the kernel's initiator, which only the first node has.
func TestPVEMultipath(t *testing.T) {
	needCheckouts(t)
	if os.Getenv(loopdev.OwnKernelEnv) == "" {
		t.Skip("needs a kernel of its own: make suite NAME=proxmox")
	}
	s := singleNode(t, 320<<20, false)
	nodes := s.startPVE(2)
	a, b := nodes[0], nodes[1]
	a.sh("sh " + pluginDir + "/../../appliance/test/guest/beneath/initiator.sh")
	a.sh("cp " + pluginDir + "/deb/multipath.conf /etc/multipath/conf.d/lunar.conf; multipathd reconfigure")
	a.addStorage()
	awaitPaths := func(n int) {
		t.Helper()
		a.await(fmt.Sprintf(`multipathd show paths raw format '%%t %%T' | tee /dev/stderr | grep -c 'active ready' | grep -x %d`, n))
	}
	const leftovers = `shopt -s nullglob; echo /sys/class/iscsi_session/* /sys/block/dm-* /run/lunar-proxmox/san/{active,devices}/* \
		/{etc,var/lib}/iscsi/nodes/*lunar.image*; sed -n '/^\/36024/p' /etc/multipath/wwids` // multipath -w leaves a comment

	disk := a.alloc(100)
	list := []string{disk}
	a.sh("touch /etc/pve/local/qemu-server/100.conf")
	m := a.bootAndGrow(disk)
	awaitPaths(2)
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
	a.call("storage_info")
	awaitPaths(2)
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
	a.call("storage_info")
	a.call("storage_info") // one call may have time for one disk only
	equal(t, "after a sweep", a.sh(leftovers), "")
	s.wantEmpty()
}
