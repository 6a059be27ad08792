package systemd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// bootCluster boots three machines that serve an image from one LUN. Two join by credentials. prepare is called for
// each machine before the package is installed.
func bootCluster(t *testing.T, prepare func(*nspawnMachine)) []*nspawnMachine {
	requireArtifacts(t)
	l, err := lab.Open(t.TempDir(), "/nonexistent")
	labtest.Check(t, err)
	t.Cleanup(func() { labtest.Check(t, l.Close()) })
	bridge := fmt.Sprintf("lunar-s%d", os.Getpid()%10000)
	run(t, "ip", "link", "add", bridge, "type", "bridge")
	t.Cleanup(func() { run(t, "ip", "link", "del", bridge) })
	run(t, "ip", "link", "set", bridge, "up")

	var all []*nspawnMachine
	for i := range 3 {
		loop, err := l.Loop("lun", 1<<30)
		labtest.Check(t, err)
		name, address := fmt.Sprintf("node%d", i+1), fmt.Sprintf("192.0.2.%d", i+1)
		args := []string{"--network-bridge=" + bridge, "--bind=" + loop.Path}
		if i > 0 {
			token := all[0].sh("lunarctl cluster token")
			args = append(args, "--set-credential=lunar.join-address:192.0.2.1", "--set-credential=lunar.join-token:"+token)
		}
		m := boot(t, name, args...)
		m.sh("ip link set lo up; ip link set host0 up; ip address add " + address + "/24 dev host0")
		m.sh("mkdir -p /etc/lunar && printf '[cluster]\\naddress = \"" + address + "\"\\n[storage]\\nshared_kernel = true\\ndevices = [\"" + loop.Path + "\"]\\n' >/etc/lunar/lunard.toml")
		prepare(m)
		_, deb := requireArtifacts(t)
		m.sh("dpkg --force-confold -i /deb/" + filepath.Base(deb))
		m.awaitProperty("lunard.service", "ActiveState", "active")
		all = append(all, m)
		if i == 0 {
			m.sh("lunarctl cluster init && lunarctl volume add " + loop.Path + " --format xfs --allow-unfenced")
			m.sh("lunarctl image create Volume1/vm.img --size 64MiB && lunarctl target create " + iqn)
			m.sh("lunarctl target allow " + iqn + " all && lunarctl target map " + iqn + " Volume1/vm.img")
		}
		m.awaitProperty(unit, "ActiveState", "active")
		m.wait("the LUN is served", func() bool { return m.initiator(address, "read 0 4k") == nil })
	}
	return all
}

// TestCluster runs three machines on one LUN. One is upgraded and one shut down while
// initiators write through the others.
func TestCluster(t *testing.T) {
	all := bootCluster(t, func(*nspawnMachine) {})
	all[0].sh("lunarctl volume move Volume1 --to node2")
	all[2].awaitProperty(unit, "StatusText", "coordinated by node2")
	all[2].show("systemctl status --no-pager -n 3 lunard lunar-volume@Volume1; lunarctl cluster status")

	loads := []*initiatorLoad{all[0].startLoad("192.0.2.1", 8), all[2].startLoad("192.0.2.3", 16)}
	began := time.Now()
	all[1].sh("dpkg -i /deb/" + filepath.Base(os.Getenv("LUNAR_DEB_NEXT")))
	took := time.Since(began)
	all[1].awaitProperty(unit, "ActiveState", "active")
	t.Logf("the upgrade of node2, which coordinated the volume, took %v; initiators at node1: %s; at node3: %s",
		took.Round(10*time.Millisecond), loads[0].stop(), loads[1].stop())
	all[0].wait("the handover", func() bool { return !strings.Contains(all[0].property(unit, "StatusText"), "node2") })

	all[0].sh("lunarctl volume move Volume1 --to node2")
	load := all[0].startLoad("192.0.2.1", 8)
	off := all[1].powerOff()
	all[0].awaitProperty(unit, "StatusText", "coordinated")
	all[0].wait("another coordinator", func() bool { return !strings.Contains(all[0].property(unit, "StatusText"), "node2") })
	t.Logf("the shutdown of node2, which coordinated the volume, took %v; initiators at node1: %s",
		off.Round(10*time.Millisecond), load.stop())
	all[0].show("journalctl --no-pager -o short-monotonic VOLUME=Volume1 | tail -8")
	if out := all[0].sh("lunarctl log"); strings.Contains(out, "Volume1 was taken offline on node node2") {
		t.Errorf("the shutdown took the volume off line, so that it stays so after the next boot: %s", out)
	}

	all[0].sh("systemctl stop lunar-volume@Volume1")
	all[2].awaitProperty(unit, "StatusText", "coordinated here, on node3")
	labtest.Check(t, all[2].initiator("192.0.2.3", "read 0 4k"))
	all[2].sh("lunarctl target unmap " + iqn + " 0 && lunarctl volume eject Volume1")
	all[2].awaitProperty(unit, "ActiveState", "inactive")
	testClusterShutdown(t, all[0], all[2])
}

// testClusterShutdown stops two nodes whose third is off. The sockets must stop too, or a host would start lunard again.
func testClusterShutdown(t *testing.T, first, other *nspawnMachine) {
	if out := first.sh("lunarctl cluster shutdown --force"); !strings.Contains(out, "node3; node1 has stopped") {
		t.Errorf("the shutdown printed %q", out)
	}
	for _, m := range []*nspawnMachine{first, other} {
		m.awaitProperty("lunard.service", "ActiveState", "inactive")
		m.awaitProperty("lunard-iscsi.socket", "ActiveState", "inactive")
	}
	other.sh("systemctl start --no-block lunar.target")
	first.sh("systemctl start lunar.target")
	other.awaitProperty("lunard.service", "ActiveState", "active")
	first.wait("node3 is up", func() bool { return strings.Contains(first.sh("lunarctl node show node3"), " Up") })
	_, _ = first.try("lunarctl cluster shutdown --force --power-off") // the poweroff may end it
	for _, m := range []*nspawnMachine{first, other} {
		m.awaitPowerOff()
	}
}

// awaitPowerOff waits until the machine has ended.
func (m *nspawnMachine) awaitPowerOff() {
	m.wait("the machine is off", func() bool {
		select {
		case <-m.ended:
			m.cmd = nil
			return true
		default:
			return false
		}
	})
}

func run(t *testing.T, command ...string) {
	t.Helper()
	if out, err := execute(command...); err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(command, " "), err, out)
	}
}
