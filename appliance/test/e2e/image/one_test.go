package image

import (
	"strings"
	"testing"
	"time"
)

const (
	target = "iqn.2026-01.io.lunar:image"
	unit   = "lunar-volume@Volume1.service"
)

// userNetwork returns the arguments for QEMU's user network, on which the guest is 10.0.2.15.
func userNetwork() []string {
	return []string{"-netdev", "user,id=net", "-device", "virtio-net-pci,netdev=net,romfile="}
}

// TestOne manages a single appliance like any systemd service. With -short it boots only once.
func TestOne(t *testing.T) {
	m := newMachine(t, "one", machineOptions{
		normalPriority: true, args: userNetwork(), settings: []string{"node-name=one", "network=dhcp"},
	})
	m.boot()
	t.Logf("BIOS: READY after %v", m.awaitReady())
	m.awaitConsole("Node      one")
	m.awaitConsole("10.0.2.15/24")
	m.show("cat /proc/cmdline; uname -r; systemd-analyze; findmnt -lo TARGET,SOURCE,FSTYPE,OPTIONS -t squashfs,ext4,overlay; df -h / /var; free -m")
	m.sh("grep -x 100 /proc/sys/fs/xfs/xfssyncd_centisecs") // the unit lets lunard shorten the log replay
	m.sh("truncate -s 1G /var/lun && losetup /dev/loop0 /var/lun")
	// On a machine that is short of CPU, database requests may time out.
	for _, setup := range []struct{ there, make string }{
		{"volume show Volume1", "volume add /dev/loop0 --format xfs --force"},
		{"image list Volume1 | grep vm.img", "image create Volume1/vm.img --size 64MiB"},
		{"target list | grep " + target, "target create --allow all " + target},
		{"target show " + target + " | grep vm.img", "target map " + target + " Volume1/vm.img"},
	} {
		m.wait(setup.make, func() bool {
			_, err := m.try("lunarctl " + setup.there + " >/dev/null || lunarctl " + setup.make)
			return err == nil
		})
	}
	m.awaitProperty(unit, "ActiveState", "active")
	m.awaitProperty("lunard.service", "StatusText", "coordinates Volume1")
	m.show("systemctl status --no-pager lunard")
	m.show("systemctl status --no-pager lunar-volume@Volume1")
	if failed := m.show("systemctl --failed --no-legend"); failed != "" {
		t.Errorf("units failed: %s", failed)
	}
	checkSystemctl(m)
	checkDaemonRestarts(m)
	checkJournal(m)
	checkVolumeSurvivesShutdown(m)
	t.Logf("powered off in %v", m.shutDown())
	if testing.Short() {
		return
	}

	m.boot()
	t.Logf("the second time: READY after %v", m.awaitReady())
	m.show("systemctl status --no-pager lunard | head -8")
	m.sh("losetup /dev/loop0 /var/lun")
	m.awaitProperty(unit, "ActiveState", "active")
	if name := m.sh("hostname"); name != "one" {
		t.Errorf("after a restart the machine is called %s", name)
	}
}

// TestFirmware boots the qcow2 with UEFI; TestOne boots the raw image with the BIOS.
func TestFirmware(t *testing.T) {
	m := newMachine(t, "uefi", machineOptions{uefi: true, args: userNetwork(), settings: []string{"network=dhcp"}})
	qcow2 := strings.TrimSuffix(requireImage(t), ".img") + ".qcow2"
	m.run("qemu-img", "create", "-q", "-f", "qcow2", "-F", "qcow2", "-b", qcow2, m.disk())
	m.setAppend(requireImage(t), "")
	m.boot()
	t.Logf("UEFI: READY after %v", m.awaitReady())
	m.sh("test -d /sys/firmware/efi")
	// The state partition gets what the slots leave of the 32 GiB.
	m.show("df -h /var; test $(($(stat -f -c '%b * %S' /var) >> 30)) -ge 28")
}

func checkSystemctl(m *virtualMachine) {
	m.t.Helper()
	for _, step := range []struct{ do, unit, state string }{
		{"systemctl stop " + unit, unit, "inactive"},
		{"systemctl start " + unit, unit, "active"},
		{"systemctl restart lunard", unit, "active"},
		{"systemctl stop lunard", unit, "inactive"},
		{"systemctl start lunard", unit, "active"},
	} {
		began := time.Now()
		// A slow command fails while lunard carries on with it, so only the final state counts.
		if out, err := m.try(step.do); err != nil {
			m.t.Logf("%s: %v: %s", step.do, err, out)
		}
		took := time.Since(began).Round(10 * time.Millisecond)
		m.awaitProperty(step.unit, "ActiveState", step.state)
		m.t.Logf("%s: %v, %s is %s after %v", step.do, took, step.unit, step.state, time.Since(began).Round(10*time.Millisecond))
	}
}

// checkVolumeSurvivesShutdown checks that a shutdown does not stop the volume's systemd unit, which
// would take the volume offline permanently.
func checkVolumeSurvivesShutdown(m *virtualMachine) {
	m.t.Helper()
	stopped := m.sh(`systemctl show -P Conflicts ` + unit + ` "$(systemctl show -P Slice ` + unit + `)"`)
	if strings.Contains(stopped, "shutdown.target") {
		m.t.Errorf("a shutdown takes the volume off line: its unit or slice conflicts with %s", stopped)
	}
}

// checkDaemonRestarts ends the daemon in ways from which systemd must recover.
func checkDaemonRestarts(m *virtualMachine) {
	m.t.Helper()
	for _, how := range []struct{ prepare, signal string }{
		{"", "KILL"},
		{"mkdir -p /run/systemd/system/lunard.service.d && printf '[Service]\\nWatchdogSec=10\\n' >/run/systemd/system/lunard.service.d/fast.conf && systemctl daemon-reload && systemctl restart lunard", "STOP"},
	} {
		if how.prepare != "" {
			m.sh(how.prepare)
		}
		m.awaitProperty(unit, "ActiveState", "active")
		restarts := m.sh("systemctl show -P NRestarts lunard")
		pid := m.sh("systemctl show -P MainPID lunard")
		began := time.Now()
		m.sh("kill -" + how.signal + " " + pid)
		m.wait("another lunard is READY", func() bool {
			now := strings.Fields(m.sh("for p in MainPID ActiveState NRestarts; do systemctl show -P $p lunard; done"))
			return len(now) == 3 && now[0] != pid && now[1] == "active" && now[2] != restarts
		})
		m.t.Logf("SIG%s: READY again after %v", how.signal, time.Since(began).Round(10*time.Millisecond))
	}
	m.awaitProperty(unit, "ActiveState", "active")
}

func checkJournal(m *virtualMachine) {
	m.t.Helper()
	m.sh("journalctl --sync")
	for _, query := range []string{"VOLUME=Volume1", "NODE=one", "VOLUME=Volume1 EPOCH=1", "-u lunar-volume@Volume1", "-u lunard -g [Ww]atchdog"} {
		out := m.show("journalctl -b --no-pager -o cat -n 2 " + query)
		if out == "" || strings.Contains(out, "No entries") {
			m.t.Errorf("the journal has nothing by %s", query)
		}
	}
}
