package proxmox

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/internal/bars"
)

// TestPVEMaintenance starts a guest while one Lunar node is down, and then restarts the two others in
// turn. The guest can reach only the first meanwhile.
func TestPVEMaintenance(t *testing.T) {
	s, nodes := kernelSite(t, lab.ClusterConfig{Nodes: 3}, 1)
	a, others := nodes[0], s.cluster.Nodes[1:]
	disk := a.newGuest(100)
	var writer *guestWriter
	s.restart(s.cluster.Nodes[0], func() {
		writer = s.keepWriting(a.startGuest(100, disk), disk)
		a.await(pathsAre(2))
	})
	for i, n := range others {
		a.sweepUntil(pathsAre(3))
		check(t, lab.Poll(5*time.Minute, func() error {
			_, err := s.api.DrainNode(s.ctx, n.Name)
			return err
		}))
		s.restart(n, func() {
			third := others[1-i].Portal()
			check(t, a.kernel.CutPortal(s.ctx, third))
			a.await(pathsAre(1))
			writer.awaitProgress()
			check(t, a.kernel.RestorePortal(s.ctx, third))
		})
		check(t, s.api.ResumeNode(s.ctx, n.Name))
	}
	a.sweepUntil(pathsAre(3))
	writer.verify()
}

// silenceAPI makes all nodes lose what their remote API sends, and returns what ends that.
func (s *testSite) silenceAPI() (undo func()) {
	rule := func(how string) {
		for _, n := range s.cluster.Nodes {
			_, err := n.Run(s.ctx, "ip", "rule", how, "ipproto", "tcp", "sport", "9443", "blackhole")
			check(s.t, err)
		}
	}
	rule("add")
	return func() { rule("del") }
}

// testGuestWithoutAPI loses Lunar's API, and not its portals, under a running guest.
func testGuestWithoutAPI(t *testing.T, a, _ pveNode) {
	s := a.testSite
	disk := a.newGuest(100)
	stopped := []string{a.alloc(101), a.alloc(101), a.alloc(101)}
	a.call("activate_volumes", stopped)
	writer := s.keepWriting(a.startGuest(100, disk), disk)

	const paused = "the machine is paused"
	a.sh("qm snapshot 100 early 2>&1 | grep '" + paused + "'; qm delsnapshot 100 early")

	undo := s.silenceAPI()
	timed := func(what string, do func()) {
		began := time.Now()
		do()
		bars.PromiseWithMargin(t, what, time.Since(began), 30*time.Second, 30*time.Second)
	}
	timed("a refused snapshot", func() {
		if out := a.sh("! qm snapshot 100 one 2>&1"); !strings.Contains(out, "Lunar: ") || strings.Contains(out, paused) {
			t.Errorf("a snapshot must be refused before its pause: %s", out)
		}
	})
	timed("a status", func() { a.refuses("Lunar: ", "storage_info") })
	timed("three deactivations", func() { a.refuses("is told later", "deactivate_volumes", stopped) })
	a.sh(pathsAre(2) + "; ! grep -E '^(lock|\\[one)' /etc/pve/local/qemu-server/100.conf")
	writer.verify()
	timed("a stop", func() { a.sh("qm stop 100") })
	equal(t, "sessions", a.sh("ls /sys/class/iscsi_session"), "")
	equal(t, "hosts", s.hostsOf(disk), "pve1")

	undo()
	a.sweepUntil(nothingLeft)
	for _, d := range append(stopped, disk) {
		equal(t, "hosts of "+d, s.hostsOf(d), "")
	}
	a.freeAll()
}

// testTokenExpiresUnderGuest lets the token expire under a running guest, whose paths then fail in turn.
func testTokenExpiresUnderGuest(t *testing.T, a, _ pveNode) {
	s := a.testSite
	disk := a.newGuest(100)
	writer := s.keepWriting(a.startGuest(100, disk), disk)
	// pvesm would refuse a token that has expired on the way.
	a.sh("echo " + s.expiringToken("brief", time.Second) + " >/etc/pve/priv/storage/san.pw; " + ageActivations)
	a.await("pvesm status --storage san | grep inactive")
	a.refuses("expired", "volume_snapshot", disk, "one")
	a.failEachPath(writer)

	a.sh("pvesm set san --password " + s.token(api.TokenOperator).Secret)
	a.call("storage_info")
	a.call("volume_snapshot", disk, "one")
	writer.verify()
	a.sh("qm stop 100; " + nothingLeft)
	a.freeAll()
}

// failEachPath cuts one portal after the other until the kernel has given it up, so that it must log
// in again.
func (n pveNode) failEachPath(writer *guestWriter) {
	n.t.Helper()
	all := len(n.cluster.Nodes)
	for _, node := range n.cluster.Nodes {
		check(n.t, n.kernel.CutPortal(n.ctx, node.Portal()))
		n.await(pathsAre(all - 1))
		writer.awaitProgress()
		check(n.t, n.kernel.RestorePortal(n.ctx, node.Portal()))
		n.await(pathsAre(all))
	}
}
