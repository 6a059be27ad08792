package image

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab/labtest"
)

// localDisk is where udev names the disk that startMirrorNode adds.
const localDisk = "/dev/disk/by-id/virtio-local-"

// TestOnMirror mirrors a volume between two of three appliances, so with systemd's sandbox, udev, multipathd and
// Debian's kernel. A hypervisor writes through all nodes while the coordinator moves, is killed and loses power.
func TestOnMirror(t *testing.T) {
	requireImage(t)
	s := newSite(t)
	s.slowClock = &slowClock{start: time.Now()}
	first := s.startMirrorNode()
	s.startHypervisor()
	first.awaitShell()
	first.awaitReady()
	first.retryUntilApplied("lunarctl cluster status | grep '^Cluster' | grep -v none", "lunarctl cluster init")
	for range 2 {
		s.startMirrorNode(fmt.Sprintf("join-address=10.1.0.%d", firstNode), "join-token="+first.token())
	}
	for _, n := range s.nodes[1:] {
		n.awaitShell()
		t.Logf("%s: READY after %v", n.name, n.awaitReady())
	}
	second := s.nodes[1]
	first.retry("lunarctl cluster status --json | grep '\"living\": *3'")
	first.retry(`test "$(lunarctl cluster status --json | grep -c '"present": *true')" -ge 3`)
	first.show(fmt.Sprintf("lunarctl volume add n1:%[1]sn1 n2:%[1]sn2 --name Volume1 --format xfs", localDisk))
	first.retryUntilApplied("lunarctl image list Volume1 | grep vm.img", "lunarctl image create Volume1/vm.img --size 64MiB")
	first.retryUntilApplied("lunarctl target list | grep "+target, "lunarctl target create --allow all "+target)
	first.retryUntilApplied("lunarctl target show "+target+" | grep vm.img",
		"lunarctl target map "+target+" Volume1/vm.img")
	first.awaitCurrentCopies()
	s.announcePortals(first)
	s.logIn()
	s.startRecords()

	s.measureStall("two moves", func() {
		s.moveVolume(second)
		s.moveVolume(first)
	})
	first.checkMirrorDevices()
	s.measureStall("the coordinator's lunard is killed", func() { first.sh("kill -KILL $(systemctl show -P MainPID lunard)") })
	first.awaitCurrentCopies()
	s.moveVolume(second)
	s.cutPower(second)
	second.boot()
	second.awaitReady()
	first.awaitCurrentCopies()
	s.measureStall("the other copy's node reboots", func() {
		s.moveVolume(second)
		first.reboot()
	})
	second.awaitCurrentCopies()
	s.verifyRecords()
	for _, n := range s.nodes {
		n.sh("! systemctl --failed --no-legend | grep lunar")
	}
}

// startMirrorNode powers on a node without a SAN, which has a local disk with a write cache.
func (s *sanSite) startMirrorNode(settings ...string) *virtualMachine {
	s.t.Helper()
	name := fmt.Sprintf("n%d", len(s.nodes)+1)
	disk := filepath.Join(s.t.TempDir(), "local")
	labtest.Check(s.t, os.WriteFile(disk, nil, 0o600))
	labtest.Check(s.t, os.Truncate(disk, lunBytes/2))
	config := "f+ /etc/lunar/lunard.toml 0644 root root - " + strings.ReplaceAll(emulationConfig, ",", ",,")
	n := s.machine(name, firstNode+len(s.nodes), machineOptions{
		direct: true, mib: 640, append: nodeKernelArgs, settings: settings,
		args: []string{
			"-smbios", "type=11,value=io.systemd.credential:tmpfiles.extra=" + config,
			"-drive", "file=" + disk + ",if=none,id=local,format=raw,cache=unsafe",
			"-device", "virtio-blk-pci,drive=local,write-cache=on,serial=local-" + name,
		},
	})
	s.nodes = append(s.nodes, n)
	n.powerOn()
	n.logOnFailure("lunarctl status; lunarctl volume show Volume1; cat /proc/mdstat; dmsetup table; multipath -ll",
		"journalctl --no-pager -n 150 -u lunard -u 'modprobe@*'", "dmesg | tail -n 60")
	return n
}

// checkMirrorDevices checks on the coordinator that udev and multipathd leave the array's two legs alone.
func (m *virtualMachine) checkMirrorDevices() {
	m.t.Helper()
	m.awaitCurrentCopies()
	legs := strings.Fields(m.sh("ls /sys/block/md_lunar_*/slaves | cat"))
	if len(legs) != 2 {
		m.t.Fatalf("%s: the array has the legs %q", m.name, legs)
	}
	for _, leg := range legs {
		m.retry("udevadm info /dev/" + leg + " | grep UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG=1")
	}
	m.sh(`test -z "$(multipath -ll)"`)
}

func (m *virtualMachine) awaitCurrentCopies() {
	m.t.Helper()
	m.retry(`test "$(lunarctl volume show Volume1 --json | grep -c '"state": *"current"')" = 2`)
	m.show("lunarctl volume show Volume1; lunarctl status || true")
}
