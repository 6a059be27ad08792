package proxmox

import (
	"testing"
)

// testFormerHost stops a guest on a node that has lost its storage network and queues a write,
// and starts it on another. The first node stays in Proxmox's cluster.
func testFormerHost(t *testing.T, a, b pveNode) {
	s := a.testSite
	disk := a.newGuest(100)
	old := a.startGuest(100, disk)
	old.write(1, "0")
	a.await(pathsAre(2))

	check(t, a.kernel.Cut(s.ctx, s.cluster.Network))
	check(t, old.diskIO("aio_write -q -P 2 0 8k"))
	a.await(pathsAre(0))
	t.Log(a.sh("qm stop 100 --timeout 1 2>&1"))
	select {
	case <-old.Exited():
		t.Fatal("QEMU has ended, so it has no write that waits")
	default:
	}
	a.sh("mv /etc/pve/local/qemu-server/100.conf /etc/pve/nodes/pve2/qemu-server") // as qm migrate does
	b.startGuest(100, disk).write(3, "0")

	// The kernel reconnects by itself, before Proxmox asks the plugin anything.
	check(t, a.kernel.Restore(s.ctx, s.cluster.Network))
	a.await("grep -i authorization pve1-iscsid.log || { " + pathsAre(2) + "; }")
	wantNewData := func() {
		t.Helper()
		data := s.content(disk)
		s.wantBlock(data, 0, 3)
		s.wantBlock(data, 1, 0)
	}
	wantNewData()
	equal(t, "hosts", s.hostsOf(disk), "pve2")

	t.Log("the guest returns to its first node")
	b.sh("qm stop 100; mv /etc/pve/local/qemu-server/100.conf /etc/pve/nodes/pve1/qemu-server; " + nothingLeft)
	a.startGuest(100, disk).write(4, "8k")
	a.await(pathsAre(2))
	a.sh("qm stop 100; " + nothingLeft)
	wantNewData()
	s.wantBlock(s.content(disk), 2, 4)
	a.freeAll()
}

// testDiskInUseElsewhere tries to remove disks whose names do not tell which guest has them.
func testDiskInUseElsewhere(t *testing.T, a, b pveNode) {
	s := a.testSite
	lent := b.newGuest(101)
	ofNoGuest := b.call("vdisk_alloc", "san", 9999, "raw", "vm-9999-pvc-1", guestKiB)
	for _, disk := range []string{lent, ofNoGuest} {
		b.call("volume_snapshot", disk, "empty")
		a.configure(100, disk)
		writer := s.keepWriting(a.startGuest(100, disk), disk)
		b.refuses("in use on node pve1", "volume_snapshot_rollback", disk, "empty")
		b.refuses("in use on node pve1", "vdisk_free", disk)
		writer.verify()
		a.sh("qm stop 100; " + nothingLeft)
		b.call("vdisk_free", disk)
	}
}
