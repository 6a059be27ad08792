package image

import (
	_ "embed" // for the first process of a machine that is no node
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab/labtest"
)

// lunBytes is the size of the SAN's LUN.
const lunBytes = 1 << 30

// Host numbers on both networks, 10.1.0.0/24 and 10.2.0.0/24.
const (
	sanHost        = 1
	hypervisorHost = 9
	firstNode      = 11
)

// updatedNode is the number of the node that gets an update. It boots through the loader, which
// chooses the slot.
const updatedNode = 3

// nodeKernelArgs disable the consoles to save CPU, and give services more time to start.
const nodeKernelArgs = "systemd.mask=lunar-console@tty1.service systemd.mask=lunar-console@ttyS0.service systemd.default_timeout_start_sec=600"

//go:embed non_node_init
var nonNodeInit []byte

// sanSite is a SAN, its nodes and a hypervisor. Each is a virtual machine on both networks.
type sanSite struct {
	t          *testing.T
	group      int // multicast group that carries both networks
	san        *virtualMachine
	nodes      []*virtualMachine
	hypervisor *virtualMachine
	records    int64 // size of the program
	slowClock  *slowClock
}

func newSite(t *testing.T) *sanSite { return &sanSite{t: t, group: 20000 + os.Getpid()%20000} }

// machine creates a machine on both networks without starting it.
func (s *sanSite) machine(name string, host int, o machineOptions) *virtualMachine {
	s.t.Helper()
	var links []string
	for i, net := range []string{"a", "b"} {
		mac := fmt.Sprintf("52:54:00:00:%02x:%02x", i+1, host)
		links = append(links, fmt.Sprintf("mac=%s,10.%d.0.%d/24", mac, i+1, host))
		o.args = append(o.args, "-netdev", fmt.Sprintf("socket,id=%s,mcast=239.77.%d.%d:%d,localaddr=127.0.0.1",
			net, i+1, s.group%200+1, s.group),
			"-device", fmt.Sprintf("virtio-net-pci,netdev=%s,mac=%s,romfile=", net, mac))
	}
	if !o.direct {
		// Updates arrive over a third network.
		o.args, links = append(o.args, userNetwork()...), append(links, "dhcp")
	}
	o.normalPriority, o.settings = true, append(o.settings, "node-name="+name, "network="+strings.Join(links, ";"))
	o.slowClock = s.slowClock
	return newMachine(s.t, name, o)
}

// nonNodeMachine creates the SAN or the hypervisor, with an extra disk whose serial number is name.
func (s *sanSite) nonNodeMachine(name string, host int, disk string) *virtualMachine {
	s.t.Helper()
	return s.machine(name, host, machineOptions{direct: true, mib: 384, init: nonNodeInit, args: []string{
		"-drive", "file=" + disk + ",if=none,id=own,format=raw,cache=unsafe", "-device", "virtio-blk-pci,drive=own,serial=" + name}})
}

// connect assigns the addresses of a machine that is not a node.
func (m *virtualMachine) connect(host int) {
	m.t.Helper()
	m.awaitShell()
	m.sh(fmt.Sprintf(`for net in 1 2; do
		link=$(grep -l "52:54:00:00:0$net" /sys/class/net/*/address | cut -d/ -f5)
		ip link set "$link" up && ip address add 10.$net.0.%d/24 dev "$link" || exit
	done`, host))
}

// lioSetup exports the SAN's disk through Linux's target as one LUN, with reservations that survive
// a restart.
const lioSetup = `set -e
mkdir -p /var/target/pr /var/target/alua
modprobe -a target_core_mod target_core_iblock iscsi_target_mod
mount -t configfs config /sys/kernel/config
config=/sys/kernel/config/target
echo /var/target >$config/dbroot
store=$config/core/iblock_0/lun0
mkdir -p $store $config/iscsi/IQN
echo udev_path=/dev/$(grep -lx san /sys/block/vd*/serial | cut -d/ -f4) >$store/control
echo 1 >$store/enable
echo lunar-san-lun0 >$store/wwn/vpd_unit_serial
portals=$config/iscsi/IQN/tpgt_1
mkdir $portals $portals/lun/lun_0
ln -s $store $portals/lun/lun_0/store
mkdir $portals/np/10.1.0.1:3260 $portals/np/10.2.0.1:3260
echo 0 >$portals/attrib/authentication
echo 0 >$portals/attrib/demo_mode_write_protect
echo 1 >$portals/attrib/generate_node_acls
echo 1 >$portals/attrib/cache_dynamic_acls
echo 1 >$portals/enable`

// startSAN powers the SAN on without waiting for it.
func (s *sanSite) startSAN() {
	s.t.Helper()
	disk, err := os.CreateTemp(s.t.TempDir(), "lun")
	labtest.Check(s.t, err)
	labtest.Check(s.t, disk.Truncate(lunBytes))
	labtest.Check(s.t, disk.Close())
	s.san = s.nonNodeMachine("san", sanHost, disk.Name())
	s.san.powerOn()
}

// serveLUN starts the SAN's target.
func (s *sanSite) serveLUN() {
	s.t.Helper()
	s.san.connect(sanHost)
	s.san.sh(strings.ReplaceAll(lioSetup, "IQN", "iqn.2026-01.test.san:lun"))
}

// emulationConfig lengthens the nodes' timeouts and reduces their locked memory.
const emulationConfig = `[engine]\nbuffer_pool_mib = 64\n[cluster]\nlease = "60s"\nprofile = "relaxed"\n` +
	`[network]\nperiod = "10s"\nmissed = 3\nbpf = "off"\n[trace]\nbpf = "off"\n`

// startNode powers a node on. settings are credentials besides its name, networks and SAN.
func (s *sanSite) startNode(settings ...string) *virtualMachine {
	s.t.Helper()
	number := len(s.nodes) + 1
	config := "f+ /etc/lunar/lunard.toml 0644 root root - " + emulationConfig
	n := s.machine(fmt.Sprintf("n%d", number), firstNode+number-1,
		machineOptions{direct: number != updatedNode, mib: 640, append: nodeKernelArgs,
			settings: append(settings, "san=10.1.0.1,10.2.0.1"),
			args:     []string{"-smbios", "type=11,value=io.systemd.credential:tmpfiles.extra=" + strings.ReplaceAll(config, ",", ",,")}})
	s.nodes = append(s.nodes, n)
	n.powerOn()
	return n
}

// retryUntilApplied repeats a change until it has taken effect. On a machine that is short of CPU,
// database requests may time out.
func (m *virtualMachine) retryUntilApplied(there, change string) {
	m.t.Helper()
	began := time.Now()
	for {
		out, err := m.try(there + " >/dev/null 2>&1 || " + change)
		if err == nil {
			return
		}
		if time.Since(began) > waitLimit {
			m.t.Fatalf("%s: not after %v: %s: %v\n%s", m.name, waitLimit, change, err, out)
		}
		time.Sleep(time.Second)
	}
}

// createCluster creates a cluster on the first node, with a volume on the SAN's LUN and an exported
// image.
func (s *sanSite) createCluster(first *virtualMachine) {
	s.t.Helper()
	first.awaitShell()
	s.t.Logf("%s: READY after %v", first.name, first.awaitReady())
	first.wait("two paths to the LUN", func() bool {
		out, _ := first.try("multipath -ll | grep -c 'active ready running'")
		return out == "2"
	})
	first.retryUntilApplied("lunarctl cluster status | grep '^Cluster' | grep -v none", "lunarctl cluster init")
	first.retryUntilApplied("lunarctl volume show Volume1", "lunarctl volume add "+lun+" --format xfs --force")
	first.retryUntilApplied("lunarctl image list Volume1 | grep vm.img", "lunarctl image create Volume1/vm.img --size 64MiB")
	first.retryUntilApplied("lunarctl target list | grep "+target, "lunarctl target create --allow all "+target)
	first.retryUntilApplied("lunarctl target show "+target+" | grep vm.img", "lunarctl target map "+target+" Volume1/vm.img")
}

// join starts another node, which joins the cluster through its first-boot credentials.
func (s *sanSite) join() {
	s.t.Helper()
	s.startNode(fmt.Sprintf("join-address=10.1.0.%d", firstNode), "join-token="+s.nodes[0].token())
}

// token returns a join token for one node.
func (m *virtualMachine) token() (token string) {
	m.t.Helper()
	m.wait("a token", func() bool {
		out, err := m.try("lunarctl cluster token 2>/dev/null")
		token = out
		return err == nil
	})
	return token
}

// awaitDirect waits until a node reaches the volume by its own path to the SAN.
func (s *sanSite) awaitDirect(m *virtualMachine) {
	s.t.Helper()
	m.wait("direct I/O to Volume1", func() bool {
		out, _ := m.try("lunarctl volume show Volume1 | grep -E '^" + m.name + " +Direct'")
		return out != ""
	})
}

// TestSAN runs three nodes on one SAN LUN. A hypervisor writes through all of them while they fail.
func TestSAN(t *testing.T) {
	requireImage(t)
	s := newSite(t)
	s.startSAN()
	first := s.startNode()
	s.startHypervisor()
	s.serveLUN()
	t.Logf("the SAN serves after %v", time.Since(s.san.began).Round(time.Second))
	s.createCluster(first)
	s.join()
	s.join()
	for _, n := range s.nodes[1:] {
		n.awaitShell()
		t.Logf("%s: READY after %v", n.name, n.awaitReady())
		s.awaitDirect(n)
	}
	first.show("lunarctl cluster status; lunarctl volume show Volume1; multipath -ll; systemctl status --no-pager lunard lunar-san || true")
	s.announcePortals(first)
	s.logIn()
	s.startRecords()

	s.deletePaths(first)
	s.withPortDown(func() { s.checkPathPriorities(s.nodes[1]) })
	s.moveVolume(first)
	s.freeze(first, s.nodes[1])
	s.updateAndRollBack(s.nodes[updatedNode-1])
	s.cutPower(s.nodes[2])
	s.verifyRecords()
}

// cutPower powers a node off without a shutdown.
func (s *sanSite) cutPower(n *virtualMachine) {
	s.t.Helper()
	s.measureStall(n.name+" is powered off", func() {
		n.cutPower()
		s.hypervisor.wait("its paths have failed", func() bool {
			out, _ := s.hypervisor.try("multipath -ll | grep -c 'failed faulty'")
			return out == "2"
		})
	})
	s.hypervisor.show("multipath -ll")
}
