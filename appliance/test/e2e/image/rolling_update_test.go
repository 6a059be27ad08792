package image

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab/fileslots"
	"lunar/appliance/test/lab/labtest"
)

// withoutSAN is the version of an image that lacks the iSCSI initiator's driver.
const withoutSAN = "9.3"

// TestRollingUpdate updates three nodes while a hypervisor writes and verifies records. A second update loses the
// SAN: its first node rolls back, and no other node is touched.
func TestRollingUpdate(t *testing.T) {
	root, _ := slotImage(t)
	server, publisher := newUpdateServer(t), fileslots.NewPublisher(t)
	publisher.Pack(t, root, next, filepath.Join(server.dir, next))
	publisher.Pack(t, imageWithoutInitiator(t, root), withoutSAN, filepath.Join(server.dir, withoutSAN))

	s := newSite(t)
	s.startSAN()
	first := s.startUpdatableNode()
	s.startHypervisor()
	s.serveLUN()
	s.createCluster(first)
	for range 2 {
		n := s.startUpdatableNode(fmt.Sprintf("join-address=10.1.0.%d", firstNode), "join-token="+first.token())
		n.awaitShell()
		n.awaitReady()
	}
	for _, n := range s.nodes {
		s.awaitDirect(n)
		n.awaitPaths(2)
		n.sh(fmt.Sprintf("printf %%b %q >%s", publisher.PublicKey, slot.DefaultKey))
	}
	s.announcePortals(first)
	s.logIn()
	s.hypervisor.sh("multipathd disablequeueing maps") // a moment without any path becomes an I/O error
	s.startRecords()
	first.retry("lunarctl cluster status --json | grep '\"living\": 3'")

	s.measureStall("the rolling update", func() {
		u := s.rollOut(server, next, s.nodes[1], s.nodes[2], first)
		if u.State != api.UpdateFinished {
			t.Fatalf("the update has not finished: %+v", u)
		}
	})
	s.measureStall("an update that loses the SAN", func() {
		u := s.rollOut(server, withoutSAN, s.nodes[1], s.nodes[1], s.nodes[1])
		if u.State != api.UpdateStopped || !strings.Contains(u.Reason, "n2 rolled back") ||
			!strings.Contains(u.Reason, "Volume1") {
			t.Fatalf("the update has not stopped for the lost volume: %+v", u)
		}
	})
	for _, n := range s.nodes {
		n.awaitDefaultSlot("b", next)
		s.awaitDirect(n)
		if status := n.slots(); (status.Other().Version == withoutSAN) != (n == s.nodes[1]) {
			t.Errorf("only n2 may have the faulty image: %s: %+v", n.name, status)
		}
	}
	s.verifyRecords()
}

// startUpdatableNode is startNode for a node that boots through the loader, and has room for a bundle.
func (s *sanSite) startUpdatableNode(settings ...string) *virtualMachine {
	s.t.Helper()
	config := "f+ /etc/lunar/lunard.toml 0644 root root - " + strings.ReplaceAll(emulationConfig, ",", ",,")
	n := s.machine(fmt.Sprintf("n%d", len(s.nodes)+1), firstNode+len(s.nodes), machineOptions{
		append: nodeKernelArgs, settings: append(settings, "san=10.1.0.1,10.2.0.1"),
		args: []string{"-smbios", "type=11,value=io.systemd.credential:tmpfiles.extra=" + config},
	})
	n.run("qemu-img", "resize", n.disk(), "+2G")
	s.nodes = append(s.nodes, n)
	n.powerOn()
	return n
}

// rollOut starts an update on the first node, and returns its final state. The nodes must reboot in the given order.
// QEMU exits at a reboot, so the test powers each machine on again.
func (s *sanSite) rollOut(server *updateServer, version string, reboots ...*virtualMachine) (u api.ClusterUpdate) {
	s.t.Helper()
	first := s.nodes[0]
	first.awaitNetwork()
	first.show("lunarctl update start " + server.url + "/" + version)
	for _, n := range reboots {
		observer := first
		if n == first {
			observer = s.nodes[1]
		}
		for rebooted := false; !rebooted; { // the update's own time limits end this loop
			select {
			case <-n.qemu.Exited():
				rebooted = true
			case <-time.After(20 * time.Second):
				if u = observer.clusterUpdate(); u.State != api.UpdateRunning {
					s.t.Fatalf("the update has ended before a reboot of %s: %+v", n.name, u)
				}
			}
		}
		n.awaitExit()
		n.boot()
	}
	first.wait("the end of the update", func() bool {
		u = first.clusterUpdate()
		return u.State != api.UpdateRunning
	})
	return u
}

func (m *virtualMachine) clusterUpdate() (u api.ClusterUpdate) {
	m.t.Helper()
	labtest.Check(m.t, json.Unmarshal([]byte(m.retry("lunarctl update status --json")), &u))
	return u
}

func imageWithoutInitiator(t *testing.T, root string) string {
	t.Helper()
	dir := t.TempDir()
	tree, out := filepath.Join(dir, "tree"), filepath.Join(dir, "root.img")
	run(t, "unsquashfs", "-quiet", "-no-progress", "-d", tree, root)
	drivers, _ := filepath.Glob(tree + "/usr/lib/modules/*/kernel/drivers/scsi/iscsi_tcp.ko*")
	if len(drivers) != 1 {
		t.Fatalf("want one iscsi_tcp module: %v", drivers)
	}
	labtest.Check(t, os.Remove(drivers[0]))
	run(t, "mksquashfs", tree, out, "-quiet", "-no-progress", "-comp", "lzo", "-Xalgorithm", "lzo1x_1", "-no-xattrs")
	labtest.Check(t, os.RemoveAll(tree))
	return out
}
