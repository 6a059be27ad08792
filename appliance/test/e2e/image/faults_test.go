package image

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab/labtest"
)

// stateOffset is where the state partition begins on the disk, and imageSize the size of the image
// (images/build).
const (
	stateOffset = (35 + 2*1024) << 20
	imageSize   = "2100M"
)

// TestDamagedState boots with a corrupt state partition, repairs it on the console and then fills
// it up.
func TestDamagedState(t *testing.T) {
	m := newMachine(t, "damaged", machineOptions{args: userNetwork(), settings: []string{"node-name=damaged", "network=dhcp"}})
	m.writeDisk(stateOffset, bytes.Repeat([]byte("?"), 1<<20))
	m.boot()
	m.awaitConsole("the state partition is damaged, and lunard does not run without it")
	t.Logf("the console:\n%s", m.consoleTail(1200))
	if state, _ := m.try("systemctl is-active lunard"); state == "active" {
		t.Error("lunard runs under an identity that the next boot forgets")
	}
	m.typeKeys("m", "Which option?")
	m.typeKeys("x", "Type yes")
	m.typeKeys("yes\r", "")
	m.awaitExit()
	m.boot()
	t.Logf("erased on the console: READY after %v", m.awaitReady())

	m.sh("fallocate -l $(($(stat -f -c '%a * %S' /var) - 65536)) /var/fill; dd if=/dev/zero of=/var/rest bs=4k status=none || true; sync")
	m.show("df -h /var")
	m.reboot()
	m.awaitConsole("state partition is full")
	t.Logf("the console:\n%s", m.consoleTail(1200))
	m.sh("rm -f /var/fill /var/rest; sync")
	m.awaitProperty("lunard.service", "ActiveState", "active")
	m.sh("lunarctl volume list")
}

// TestEnlarged boots from a disk of the image's size, whose state partition is full at once, and
// then from a larger one. The power fails twice: before the new file system's superblock, which is
// written last, and between growing the partition and growing the file system.
func TestEnlarged(t *testing.T) {
	m := newMachine(t, "enlarged", machineOptions{direct: true, args: userNetwork(),
		settings: []string{"node-name=enlarged", "network=dhcp"}})
	m.run("qemu-img", "resize", "-q", "--shrink", m.disk(), imageSize)
	m.bootUntilPowerCut("end_state $disk", "dd if=/dev/zero of=/dev/$state bs=4096 count=1 conv=notrunc,fsync && reboot -nf")
	m.boot()
	m.awaitConsole("enlarge the disk and restart")
	m.show("df -h /var; tune2fs -l /run/lunar-appliance/state | grep -i 'block size'")
	m.sh("rm -rf /var/lib/lunar-test; mkdir /var/lib/lunar-test; sync")
	m.cutPower()

	m.run("qemu-img", "resize", "-q", m.disk(), diskSize)
	m.bootUntilPowerCut("out=$(in_slot resize2fs", "reboot -nf; out=$(in_slot resize2fs")
	m.boot()
	t.Logf("enlarged: READY after %v", m.awaitReady())
	m.show("df -h /var; sfdisk --list $(cat /run/lunar-appliance/disk); test -d /var/lib/lunar-test")
	if size, err := strconv.ParseInt(m.sh("echo $(($(stat -f -c '%b * %S' /var)))"), 10, 64); err != nil || size < 3<<29 {
		t.Errorf("the state has %d bytes of a disk of %s (%v)", size, diskSize, err)
	}
}

// bootUntilPowerCut boots with old replaced in the init script. The replacement must cut the power.
func (m *virtualMachine) bootUntilPowerCut(old, replacement string) {
	m.t.Helper()
	whole, err := os.ReadFile("../../../../images/initrd/init")
	labtest.Check(m.t, err)
	if !bytes.Contains(whole, []byte(old)) {
		m.t.Fatalf("the initrd's init has no %q", old)
	}
	image := filepath.Join(filepath.Dir(requireImage(m.t)), "initrd")
	m.opts.init = bytes.Replace(whole, []byte(old), []byte(replacement), 1)
	m.initrd(image)
	m.powerOn()
	m.awaitExit()
	m.opts.init = nil
	m.initrd(image)
}

// TestNoNetwork boots without any network, and with a clock that is years behind.
func TestNoNetwork(t *testing.T) {
	m := newMachine(t, "alone", machineOptions{clock: "2001-02-03T04:05:06", settings: []string{"node-name=alone"}})
	m.boot()
	t.Logf("READY after %v, at %s", m.awaitReady(), m.sh("date -uR"))
	m.awaitConsole("Address   none")
	m.awaitConsole("no network: no supported network interface")
	t.Logf("the console:\n%s", m.consoleTail(1200))
	if year := m.sh("date +%Y"); year < "2026" {
		t.Errorf("the machine lives in %s, before its image was built", year)
	}
}

// TestWrongToken boots a node with the token of a cluster that no longer exists, and joins it on
// the console with a new token.
func TestWrongToken(t *testing.T) {
	requireImage(t)
	s := newSite(t)
	member := s.machine("member", firstNode, machineOptions{direct: true})
	member.boot()
	member.awaitReady()
	member.retryUntilApplied("lunarctl cluster status | grep '^Cluster' | grep -v none", "lunarctl cluster init")
	past := member.token()
	member.retryUntilApplied("lunarctl cluster status | grep '^Cluster' | grep none", "lunarctl cluster leave --force")
	member.retryUntilApplied("lunarctl cluster status | grep '^Cluster' | grep -v none", "lunarctl cluster init")

	address := fmt.Sprintf("10.1.0.%d", firstNode)
	n := s.machine("newcomer", firstNode+1, machineOptions{direct: true,
		settings: []string{"join-address=" + address, "join-token=" + past}})
	n.boot()
	t.Logf("READY after %v", n.awaitReady())
	n.awaitConsole("the cluster of " + address + " refuses this node")
	t.Logf("the console:\n%s", n.consoleTail(1200))
	n.typeKeys("m", "Which option?")
	n.typeKeys("3", "address of a node")
	n.typeKeys(address+"\r", "token from")
	n.typeKeys(member.token()+"\r", "will restart and join")
	n.awaitConsole("2 nodes, ")
	t.Logf("the console:\n%s", n.consoleTail(1200))
}

// TestClockAhead creates a cluster while the clock is years ahead. The cluster must keep working
// once the clock is corrected. With the clock past the certificates' expiry, the machine must serve
// and report the problem. (systemd resets a clock that is over 15 years ahead to the image's date.)
func TestClockAhead(t *testing.T) {
	year := time.Now().AddDate(12, 0, 0).Format("2006")
	m := newMachine(t, "ahead", machineOptions{args: append(userNetwork(), "-smbios", longLease),
		clock: year + "-06-07T08:09:10", settings: []string{"node-name=ahead", "network=dhcp"}})
	m.boot()
	t.Logf("READY after %v, at %s", m.awaitReady(), m.sh("date -uR"))
	m.awaitConsole("the clock is wrong: it says 7 June " + year)
	m.show("lunarctl cluster init")

	m.typeKeys("m", "Which option?")
	m.typeKeys("6", "time in UTC")
	m.typeKeys(time.Now().UTC().Format("2006-01-02 15:04")+"\r", "The clock is set.")
	m.restartDaemon("1 of 1 voters up")

	m.sh("date -us '2070-01-01'")
	m.restartDaemon("node ahead is Silent") // expired certificates: it cannot reach itself
	m.awaitConsole("the clock is wrong: it says 1 January 2070")
}

// restartDaemon restarts lunard and waits for text on the console, which prints only changes.
func (m *virtualMachine) restartDaemon(text string) {
	m.t.Helper()
	m.sh("systemctl restart lunard")
	before := len(m.consoleTail(1 << 20))
	var asked time.Time
	m.wait(text, func() bool {
		if time.Since(asked) > 5*time.Second {
			m.typeKeys("\r", "")
			asked = time.Now()
		}
		return strings.Contains(strings.Join(strings.Fields(m.consoleTail(1 << 20)[before:]), " "), text)
	})
	m.t.Logf("the console:\n%s", m.consoleTail(900))
}
