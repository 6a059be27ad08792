package proxmox

import (
	"fmt"
	"testing"
)

// createContainer is a script that makes container 200, whose file "data" has 32 MiB and the sum in
// /run/sum. It ends with the storage and size of the disk.
const createContainer = `mkdir -p /run/template /var/lib/vz/template/cache; cd /run/template
	head -c 32M /dev/urandom >data; sha256sum data >/run/sum; tar -cf /var/lib/vz/template/cache/t.tar .
	pct create 200 local:vztmpl/t.tar --ostype unmanaged --arch amd64 --unprivileged 0 --rootfs `

// mounted returns a script that runs another in a container's file system.
func mounted(vmid int, script string) string {
	return fmt.Sprintf("pct mount %[1]d; (cd /var/lib/lxc/%[1]d/rootfs; %s); pct unmount %[1]d", vmid, script)
}

// testContainer takes a container's disk through its life with pct. No container runs.
func testContainer(t *testing.T, a, _ pveNode) {
	const disk = "san:vm-200-disk-0"
	a.sh(createContainer + "san:0.125")
	a.sh(nothingLeft)
	equal(t, "needs a freeze", a.call("volume_snapshot_needs_fsfreeze", disk), "1")

	a.sh("pct mount 200; echo one >/var/lib/lxc/200/rootfs/note")
	a.refuses("in use on this node", "vdisk_free", disk)
	a.sh("pct unmount 200; pct snapshot 200 one")
	a.sh(mounted(200, "echo two >note; rm data"))
	a.sh("pct clone 200 201 --full --snapname one")
	a.sh("pct rollback 200 one; pct resize 200 rootfs 256M")
	const intact = "sha256sum -c /run/sum; grep -x one note"
	a.sh(mounted(200, intact+"; fallocate -l 150M more"))
	a.sh(mounted(201, intact))
	a.sh("pct destroy 200; pct destroy 201")
}

// testContainerOnFullVolume moves a container's disk, which rsync fills through the page cache.
func testContainerOnFullVolume(t *testing.T, a, _ pveNode) {
	s := a.testSite
	const move = "pct move-volume 200 rootfs san --delete"

	undo := s.fill(24 << 20)
	a.fails(createContainer+"san:0.125", incomplete)
	a.sh(createContainer + "local:0.125")
	a.fails(move, incomplete)
	a.sh("grep local:200 /etc/pve/local/lxc/200.conf; " + nothingLeft)
	undo()
	s.wantEmpty()

	a.sh(move + "; test ! -e /var/lib/vz/images/200/*")
	a.sh(mounted(200, "sha256sum -c /run/sum") + "; pct destroy 200")
}
