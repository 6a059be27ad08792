package image

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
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
	publisher := fileslots.NewPublisher(t)
	good, faulty := smallImages(t, root)
	bundles := slices.Concat(bundleDisk(t, publisher, good, next), bundleDisk(t, publisher, faulty, withoutSAN))

	s := newSite(t)
	s.slowClock = &slowClock{start: time.Now()}
	s.startSAN()
	first := s.startUpdatableNode(bundles)
	s.startHypervisor()
	s.hypervisor.logOnFailure("tail -n 3 /run/account /run/said; dmesg | tail -n 80; multipath -ll")
	s.serveLUN()
	s.createCluster(first)
	for range 2 {
		s.startUpdatableNode(nil, fmt.Sprintf("join-address=10.1.0.%d", firstNode), "join-token="+first.token())
	}
	for _, n := range s.nodes[1:] {
		n.awaitShell()
		t.Logf("%s: READY after %v", n.name, n.awaitReady())
	}
	for _, n := range s.nodes {
		s.awaitDirect(n)
		n.awaitPaths(2)
		n.sh(fmt.Sprintf("printf %%b %q >%s", publisher.PublicKey, slot.DefaultKey))
		n.show("systemctl start lunar-machine && df -h /var") // its start would delay the health check
	}
	s.announcePortals(first)
	s.logIn()
	s.hypervisor.sh("multipathd disablequeueing maps") // a moment without any path becomes an I/O error
	s.startRecords()
	first.retry("lunarctl cluster status --json | grep '\"living\": *3'")

	s.measureStall("the rolling update", func() {
		u, trial := s.rollOut(next, s.nodes[1], s.nodes[2], first)
		if u.State != api.UpdateFinished {
			t.Fatalf("the update has not finished: %+v", u)
		}
		s.nodes[1].limitTrials((trial + time.Minute) / clockDivisor) // ample for a good image
	})
	s.measureStall("an update that loses the SAN", func() {
		u, _ := s.rollOut(withoutSAN, s.nodes[1], s.nodes[1], s.nodes[1])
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

// bundleDisk returns QEMU's arguments for a disk that holds a bundle. Its serial number is the version.
func bundleDisk(t *testing.T, publisher fileslots.Publisher, image, version string) []string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "bundle")
	publisher.Pack(t, image, version, file)
	return []string{
		"-drive", "file=" + file + ",if=none,format=raw,id=bundle" + version,
		"-device", "virtio-blk-pci,drive=bundle" + version + ",serial=" + version,
	}
}

// startUpdatableNode is startNode for a node that uses the slow loader only from its second boot. The node lacks
// QEMU's user network, in which all nodes would have the same address.
func (s *sanSite) startUpdatableNode(disks []string, settings ...string) *virtualMachine {
	s.t.Helper()
	config := "f+ /etc/lunar/lunard.toml 0644 root root - " + strings.ReplaceAll(emulationConfig, ",", ",,")
	n := s.machine(fmt.Sprintf("n%d", len(s.nodes)+1), firstNode+len(s.nodes), machineOptions{
		direct: true, append: nodeKernelArgs, settings: append(settings, "san=10.1.0.1,10.2.0.1"),
		mib:  1280, // a bundle must not evict the programs from the page cache
		args: append(disks, "-smbios", "type=11,value=io.systemd.credential:tmpfiles.extra="+config),
	})
	n.setAppend(requireImage(s.t), nodeKernelArgs)
	s.nodes = append(s.nodes, n)
	n.powerOn()
	n.opts.direct = false
	n.logOnFailure("lunarctl update status; lunarctl system status; lunarctl status; lunarctl volume show Volume1",
		"df -h /var; free -m; multipath -ll", "journalctl --no-pager -n 200 -u lunard",
		"journalctl --no-pager -n 80 -u lunar-slot-good -u lunar-machine -u lunar-san")
	return n
}

func (m *virtualMachine) logOnFailure(scripts ...string) {
	m.t.Cleanup(func() {
		if !m.t.Failed() || m.conn == nil {
			return
		}
		for _, script := range scripts {
			_, out, err := m.shell.Run(context.Background(), time.Minute, script)
			m.t.Logf("%s# %s: %v\n%s", m.name, script, err, out)
			if err != nil {
				return
			}
		}
	})
}

// limitTrials sets the time limit of later trials in the loader's variables, which are in sector 64 of their partition.
func (m *virtualMachine) limitTrials(limit time.Duration) {
	m.t.Helper()
	m.show(fmt.Sprintf(`set -e; cd %s
		dd if=env skip=64 count=1 status=none | sed 's/^lunar_append=/&lunar.confirm-timeout=%d /' >/run/variables
		dd if=/run/variables of=env seek=64 count=1 conv=notrunc,fsync status=none
		grep confirm-timeout /run/variables; lunarctl system status`, slot.DefaultDir, int(limit.Seconds())))
}

// rollOut starts an update on the first node. The nodes must reboot in the given order. rollOut returns the final
// state, and the longest time from a power-on to the confirmation of the new version.
func (s *sanSite) rollOut(version string, reboots ...*virtualMachine) (u api.ClusterUpdate, trial time.Duration) {
	s.t.Helper()
	observer := s.nodes[0]
	observer.show("lunarctl update start /dev/$(grep -lxF " + version + " /sys/block/vd*/serial | cut -d/ -f4)")
	began := time.Now()
	var booted *virtualMachine
	for { // the update's own time limits end this loop
		if len(reboots) > 0 && reboots[0] == observer {
			observer = s.nodes[1]
		}
		if n := s.exitedNode(20 * time.Second); n != nil { // QEMU exits at a reboot
			s.t.Logf("%v: %s reboots", time.Since(began).Round(time.Second), n.name)
			if len(reboots) == 0 || n != reboots[0] {
				s.t.Fatalf("%s reboots out of turn: %+v", n.name, u)
			}
			reboots = reboots[1:]
			booted = n
			n.awaitExit()
			n.boot()
		}
		before := u
		u = observer.clusterUpdate()
		if !reflect.DeepEqual(u, before) {
			s.t.Logf("%v: %s %v %s", time.Since(began).Round(time.Second), u.State, u.Nodes, u.Reason)
		}
		if booted != nil && hasConfirmed(u, booted.name) {
			trial = max(trial, time.Since(booted.began))
			booted = nil
		}
		s.hypervisor.sh(`! tail -n 1 /run/account | grep -F '"Errors":['`) // fail at the first I/O error
		if u.State != api.UpdateRunning {
			break
		}
	}
	if len(reboots) > 0 {
		s.t.Fatalf("the update has ended before a reboot of %s: %+v", reboots[0].name, u)
	}
	return u, trial
}

func hasConfirmed(u api.ClusterUpdate, node string) bool {
	return slices.ContainsFunc(u.Nodes, func(n api.NodeUpdate) bool {
		return n.Node == node && (n.Step == "recovering" || n.Step == "done")
	})
}

// exitedNode returns a node whose QEMU exits within the limit, or nil.
func (s *sanSite) exitedNode(limit time.Duration) *virtualMachine {
	for began := time.Now(); time.Since(began) < limit; time.Sleep(time.Second) {
		for _, n := range s.nodes {
			select {
			case <-n.qemu.Exited():
				return n
			default:
			}
		}
	}
	return nil
}

func (m *virtualMachine) clusterUpdate() (u api.ClusterUpdate) {
	m.t.Helper()
	labtest.Check(m.t, json.Unmarshal([]byte(m.retry("lunarctl update status --json 2>/dev/null")), &u))
	return u
}

// unusedFiles are the large files of a slot that TestRollingUpdate does not need. Each emulated node copies a bundle
// and hashes it three times.
const unusedFiles = `usr/bin/rclone usr/bin/restic usr/bin/python* usr/bin/perl* usr/bin/qemu* usr/lib/python*
	usr/lib/firmware usr/share/doc usr/share/man usr/share/misc usr/lib/*/perl* usr/lib/*/libicu* usr/lib/*/libfreeipmi*
	usr/lib/modules/*/kernel/drivers/infiniband/hw usr/lib/modules/*/kernel/drivers/net/ethernet`

// smallImages returns a slot's image without unusedFiles, and a copy that also lacks the iSCSI initiator's driver.
func smallImages(t *testing.T, root string) (good, faulty string) {
	t.Helper()
	tree := filepath.Join(t.TempDir(), "tree")
	run(t, "unsquashfs", "-quiet", "-no-progress", "-d", tree, root)
	packWithout := func(patterns string) string {
		for pattern := range strings.FieldsSeq(patterns) {
			files, _ := filepath.Glob(filepath.Join(tree, pattern))
			if len(files) == 0 {
				t.Fatalf("the image has no %s", pattern)
			}
			for _, file := range files {
				labtest.Check(t, os.RemoveAll(file))
			}
		}
		out := filepath.Join(t.TempDir(), "root.img")
		run(t, "mksquashfs", tree, out, "-quiet", "-no-progress", "-comp", "lzo", "-Xalgorithm", "lzo1x_1", "-no-xattrs")
		return out
	}
	return packWithout(unusedFiles), packWithout("usr/lib/modules/*/kernel/drivers/scsi/iscsi_tcp.ko*")
}
