package image

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/labtest"
)

// bareNodeArgs also disable the confirmation of slots, to save more CPU time.
const bareNodeArgs = nodeKernelArgs + " systemd.mask=lunar-slot-good.service"

// longLease is an SMBIOS entry that adapts lunard's timeouts to emulation. Unlike emulationConfig, it leaves eBPF on.
const longLease = "type=11,value=io.systemd.credential:tmpfiles.extra=f+ /etc/lunar/lunard.toml 0644 root root - " +
	`[engine]\nbuffer_pool_mib = 64\n[cluster]\nlease = "60s"\n[network]\nperiod = "10s"\nmissed = 3\n`

// spareDevice is the guest's name for the disk of spareDisk.
const spareDevice = "/dev/disk/by-id/virtio-spare"

// spareDisk returns the QEMU arguments for an empty local disk.
func spareDisk(t *testing.T) []string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "spare")
	run(t, "truncate", "-s", "1G", file)
	return []string{"-drive", "file=" + file + ",if=none,id=spare,format=raw,cache=unsafe",
		"-device", "virtio-blk-pci,drive=spare,serial=spare"}
}

// TestSecureBoot checks that eBPF, the drivers and the tools work under the kernel's lockdown.
func TestSecureBoot(t *testing.T) {
	requireImage(t)
	s := newSite(t)
	m := s.machine("secure", firstNode, machineOptions{secureBoot: true, mib: 1024, append: bareNodeArgs,
		args: append(spareDisk(t), "-smbios", longLease)})
	m.boot()
	t.Logf("Secure Boot: READY after %v", m.awaitReady())
	m.show(`mokutil --sb-state | grep 'SecureBoot enabled' && grep -F '[integrity]' /sys/kernel/security/lockdown`)
	checkEquipment(m)
	checkKernelTracing(m)
	checkKernelHeartbeats(s, m)
}

// checkEquipment uses the drivers, tools and manuals that a server needs.
func checkEquipment(m *virtualMachine) {
	m.t.Helper()
	for _, script := range []string{
		"modprobe -a bonding 8021q nvme-tcp nfsv3 nfsv4 cifs isofs sr_mod usb-storage ipmi_devintf qla2xxx bnx2x",
		"cd /usr/lib/firmware && ls bnx2/* bnx2x/* qed/* ql2500_fw.bin cxgb4/t6fw.bin intel/ice/ddp/ice.pkg tigon/*",
		"fence_ipmilan -o metadata && fence_redfish -o metadata && ipmitool -V",
		"rclone version && restic version && test -x /sbin/mount.nfs -a -x /sbin/mount.cifs",
		"test -s /etc/ssl/certs/ca-certificates.crt",
		"ethtool lo && smartctl -V && nvme version && efibootmgr && lspci | grep 'Virtio network'",
		"ping -c 30 127.0.0.1 >/dev/null 2>&1 & tcpdump -n -i lo -c 1",
		"man lunarctl | grep SYNOPSIS && test -s /usr/share/doc/lunar/first-hour.md",
		"! systemctl --failed --no-legend | grep .",
		// No added package may listen.
		"! ss -Hlntup | grep -vE 'lunard|systemd-(resolve|network|timesyn)'",
	} {
		if out, err := m.try(script); err != nil {
			m.t.Errorf("%s: %v\n%s", script, err, out)
		}
	}
}

// checkKernelTracing writes to a LUN of the machine, and demands measurements from each eBPF program.
func checkKernelTracing(m *virtualMachine) {
	m.t.Helper()
	m.sh("lunarctl volume add " + spareDevice + " --format xfs --force")
	m.sh("lunarctl image create Volume1/vm.img --size 64MiB")
	m.sh("lunarctl target create --allow all " + target + " && lunarctl target map " + target + " Volume1/vm.img")
	record := "iscsiadm -m node -T " + target + " -p 127.0.0.1 "
	m.sh(record + "-o new && " + record + "--login")
	m.wait("the LUN", func() bool { _, err := m.try("test -b /dev/sda"); return err == nil })
	m.sh("systemd-run -q -u writer sh -c 'while dd if=/dev/urandom of=/dev/sda bs=4k count=20 oflag=direct; " +
		"do sleep 0.2; done'")
	var report api.TraceIO
	out := m.sh("lunarctl --json trace io --interval 10s --for 10s")
	labtest.Check(m.t, json.NewDecoder(strings.NewReader(out)).Decode(&report))
	m.sh("systemctl stop writer && " + record + "--logout")
	for _, name := range []string{"block", "io_uring", "network"} {
		if !slices.ContainsFunc(report.Stages, func(s api.Stage) bool {
			return s.Source == "kernel" && strings.HasPrefix(s.Name, name) && s.Times.Count > 0
		}) {
			m.t.Errorf("the kernel has not timed the stage %q: %s", name, out)
		}
	}
}

// checkKernelHeartbeats joins a second machine, and waits for heartbeats that eBPF has stamped.
func checkKernelHeartbeats(s *sanSite, m *virtualMachine) {
	s.t.Helper()
	m.sh("lunarctl cluster init")
	peer := s.machine("peer", firstNode+1, machineOptions{direct: true, append: bareNodeArgs,
		args:     []string{"-smbios", longLease},
		settings: []string{fmt.Sprintf("join-address=10.1.0.%d", firstNode), "join-token=" + m.token()}})
	peer.boot()
	peer.awaitReady()
	defer peer.cutPower()
	var h api.Heartbeats
	m.wait("heartbeats in both directions", func() bool {
		labtest.Check(s.t, json.NewDecoder(strings.NewReader(m.sh("lunarctl --json trace heartbeat --for 1ms"))).
			Decode(&h))
		return slices.ContainsFunc(h.Paths, func(p api.HeartbeatPath) bool { return p.Beats > 0 && p.Answers > 0 })
	})
	m.show("lunarctl trace heartbeat --for 1ms")
	if h.Method != "kernel" {
		s.t.Errorf("heartbeats are stamped by %q: %s", h.Method, h.Fallback)
	}
}

// TestDamagedKernel puts a kernel on trial that differs in one unused byte from the signed kernel. Under Secure Boot,
// GRUB must count the try, refuse the kernel and start the previous slot.
func TestDamagedKernel(t *testing.T) {
	const slotB = (35 + 1024) << 20 // see images/build
	m := newMachine(t, "damaged", machineOptions{secureBoot: true, normalPriority: true})
	kernel, err := os.ReadFile(filepath.Join(filepath.Dir(requireImage(t)), "vmlinuz"))
	labtest.Check(t, err)
	kernel[0x20] ^= 1 // reserved in the DOS header
	dir := m.lab.Path("boot")
	labtest.Check(t, os.Mkdir(dir, 0o700))
	labtest.Check(t, os.WriteFile(filepath.Join(dir, "vmlinuz"), kernel, 0o600))
	m.run("mksquashfs", dir, m.lab.Path("slot"), "-keep-as-directory", "-quiet", "-no-progress")
	damaged, err := os.ReadFile(m.lab.Path("slot"))
	labtest.Check(t, err)
	m.writeDisk(slotB, damaged)
	env := "# GRUB Environment Block\nlunar_default=a\nlunar_try=b\nlunar_left=2\nlunar_a=1\nlunar_b=2\n" +
		"lunar_append=earlyprintk=serial loglevel=7\n"
	m.writeDisk(envOffset, []byte(env+strings.Repeat("#", envSize-len(env))))

	m.powerOn()
	m.awaitConsole("loglevel=7") // the end of the kernel's command line
	m.cutPower()
	for _, want := range []string{"bad shim signature", "lunar.slot=a"} {
		if !strings.Contains(m.consoleTail(1<<20), want) {
			t.Errorf("the console lacks %q", want)
		}
	}
	m.run("qemu-img", "dd", "-f", "qcow2", "bs=1M", "count=35", "if="+m.disk(), "of="+m.lab.Path("head"))
	head, err := os.ReadFile(m.lab.Path("head"))
	labtest.Check(t, err)
	if env := string(head[envOffset:][:envSize]); !strings.Contains(env, "lunar_left=1\n") {
		t.Errorf("GRUB has not counted the try: %s", env)
	}
}
