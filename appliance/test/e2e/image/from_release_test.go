package image

import (
	"os"
	"testing"
)

// identityScript prints what neither an update nor a rollback may change.
const identityScript = `hostname
cat /etc/machine-id
grep ^InitiatorName= /etc/iscsi/initiatorname.iscsi
ip -4 -brief address | grep ^en | awk '{ print $1, $3 }' | sort
udevadm info /sys/class/net/en* | grep ID_NET_NAMING_SCHEME
ls /dev/mapper/3*
iscsiadm -m node | grep by-hand | sort
stat -c '%n %U %G' /var/log/journal /var/lib/systemd/timesync
id operator1
journalctl -o cat -t lunar-test
for image in /ClusterStorage/Volume*/data.img; do sha256sum $image; done`

// TestFromRelease updates a machine that was installed from the last release, boots the update by BIOS and UEFI
// through that release's GRUB, and rolls it back. Each system must find what the other has stored.
func TestFromRelease(t *testing.T) {
	released := os.Getenv("LUNAR_RELEASE_IMAGE")
	if released == "" {
		t.Skip("needs LUNAR_RELEASE_IMAGE: make suite NAME=install")
	}
	root, version := slotImage(t)
	r := newUpdateServer(t)
	r.pack(t, root, version)
	s := newSite(t)
	s.startSAN()
	s.serveLUN()
	m := s.machine("n1", firstNode, machineOptions{image: released, uefi: true, args: spareDisk(t),
		append: nodeKernelArgs, settings: []string{"san=10.1.0.1"}})
	m.boot()
	m.awaitReady()
	oldVersion := m.slots().Slots[0].Version
	m.wait("the LUN", func() bool { _, err := m.try("ls /dev/mapper/3*"); return err == nil })
	m.sh("useradd operator1") // from now on the state partition's /etc/passwd hides the slot's
	want := m.storeState("Volume1", lun, "old")

	m.installUpdate(r, version)
	m.reboot()
	m.sh("test -d /sys/firmware/efi && grep lunar.slot=b /proc/cmdline")
	m.cutPower() // the second try boots by BIOS
	m.opts.uefi = false
	m.boot()
	m.awaitDefaultSlot("b", version)
	m.checkState(want, "Volume1")
	m.sh("id _rpc iperf3 statd tcpdump")
	want = m.storeState("Volume2", spareDevice, "new")

	m.sh("lunarctl system rollback")
	m.reboot()
	m.awaitDefaultSlot("a", oldVersion)
	m.checkState(want, "Volume1", "Volume2")
}

// storeState formats a volume, and writes an image, an iSCSI node record and a journal entry. It returns the output
// of identityScript.
func (m *virtualMachine) storeState(volume, device, label string) string {
	m.t.Helper()
	m.sh("lunarctl volume add " + device + " --format xfs --force")
	m.sh("dd if=/dev/urandom of=/ClusterStorage/" + volume + "/data.img bs=1M count=4 conv=fsync")
	m.sh("iscsiadm -m node -o new -p 10.2.0.1:3260,1 -T iqn.2026-01.test.by-hand:" + label)
	m.sh("logger -t lunar-test " + label + " && journalctl --sync")
	return m.show(identityScript)
}

func (m *virtualMachine) checkState(want string, volumes ...string) {
	m.t.Helper()
	for _, volume := range volumes {
		m.awaitProperty("lunar-volume@"+volume+".service", "ActiveState", "active")
	}
	m.awaitNetwork()
	m.show("uname -r; cd /var/lib/lunar-system/etc/upper && find . ! -type d")
	if got := m.sh(identityScript); got != want {
		m.t.Errorf("the machine has changed to\n%s\nfrom\n%s", got, want)
	}
	if failed := m.sh("systemctl --failed --no-legend"); failed != "" {
		m.t.Errorf("units failed: %s", failed)
	}
}
