package image

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// The array of a setupSite is reachable only in a VLAN, and only with CHAP.
const (
	storageVLAN = "30"
	arrayIQN    = "iqn.2026-01.test.san:lun"
	arrayPortal = "10.1.0.1"
	otherPortal = "10.1.0.2"
	chapUser    = "lunar"
	chapSecret  = "array-secret-16b"
)

// slowMachineConfig lengthens the timeouts for emulated processors, and leaves eBPF heartbeats on.
const slowMachineConfig = `[engine]\nbuffer_pool_mib = 64\n` +
	`[cluster]\nlease = "60s"\n[network]\nperiod = "10s"\nmissed = 3\n`

// setupSite is what exists before Lunar is installed: a management switch with DHCP, a storage switch and an array.
type setupSite struct {
	t                   *testing.T
	lab                 *lab.Lab
	management, storage *lab.Network
	array               *virtualMachine
	ports               int
}

func newSetupSite(t *testing.T) *setupSite {
	t.Helper()
	requireImage(t)
	l, err := lab.Open(t.TempDir(), "/nonexistent")
	labtest.Check(t, err)
	t.Cleanup(func() { labtest.Check(t, l.Close()) })
	s := &setupSite{t: t, lab: l}
	s.management, err = l.Network(t.Context())
	labtest.Check(t, err)
	s.storage, err = l.Network(t.Context())
	labtest.Check(t, err)
	_, err = l.Start("dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file", "--log-facility=-",
		"--user=root", "--port=0", "--bind-interfaces", "--interface="+s.management.Bridge,
		"--no-ping", "--leasefile-ro",
		fmt.Sprintf("--dhcp-range=%s,%s,1d", s.management.Address(100), s.management.Address(199)))
	labtest.Check(t, err)
	return s
}

// cards returns QEMU's arguments for one network card on each of the switches.
func (s *setupSite) cards(switches ...*lab.Network) (args []string) {
	for i, n := range switches {
		s.ports++
		tap := fmt.Sprintf("%s-%d", n.Bridge, s.ports)
		run(s.t, "ip", "tuntap", "add", tap, "mode", "tap")
		s.t.Cleanup(func() {
			_, err := lab.Run(context.Background(), "ip", "link", "delete", tap)
			labtest.Check(s.t, err)
		})
		run(s.t, "ip", "link", "set", tap, "master", n.Bridge, "up")
		args = append(args, "-netdev", fmt.Sprintf("tap,id=%s,ifname=%[1]s,script=no,downscript=no", tap), "-device",
			fmt.Sprintf("virtio-net-pci,netdev=%s,mac=52:54:00:00:50:%02x,addr=%#x,romfile=", tap, s.ports, 0x10+i))
	}
	return args
}

func (s *setupSite) startArray() {
	disk := s.lab.Path("lun")
	run(s.t, "truncate", "-s", fmt.Sprint(lunBytes), disk)
	args := append(s.cards(s.storage),
		"-drive", "file="+disk+",if=none,id=own,format=raw,cache=unsafe",
		"-device", "virtio-blk-pci,drive=own,serial=san")
	s.array = newMachine(s.t, "array", machineOptions{
		direct: true, mib: 384, init: nonNodeInit, normalPriority: true, args: args,
	})
	s.array.boot()
	s.array.sh(fmt.Sprintf(`set -e
		modprobe 8021q
		ip link set eth0 up
		ip link add link eth0 name storage up type vlan id %s
		ip address add %s/24 dev storage
		ip address add %s/24 dev storage`, storageVLAN, arrayPortal, otherPortal))
	s.array.sh(strings.NewReplacer("IQN", arrayIQN, "10.2.0.1", otherPortal).Replace(lioSetup) + `
		echo 0 >$portals/attrib/generate_node_acls
		echo 1 >$portals/attrib/authentication`)
}

// admit maps the array's LUN to an initiator.
func (s *setupSite) admit(initiator string) {
	s.array.sh(fmt.Sprintf(`set -e
		group=/sys/kernel/config/target/iscsi/%s/tpgt_1
		acl=$group/acls/%s
		mkdir -p $acl/lun_0
		ln -s $group/lun/lun_0 $acl/lun_0/lun
		printf %s >$acl/auth/userid
		printf %s >$acl/auth/password`, arrayIQN, initiator, chapUser, chapSecret))
}

// install installs a server from the ISO with Secure Boot, and powers it on.
func (s *setupSite) install(name string) *virtualMachine {
	config := "type=11,value=io.systemd.credential:tmpfiles.extra=f+ /etc/lunar/lunard.toml 0644 root root - " +
		slowMachineConfig
	m := installFromISO(s.t, name, machineOptions{
		mib: 1024, normalPriority: true, args: append(s.cards(s.management, s.storage, s.storage), "-smbios", config),
	})
	m.powerOn()
	return m
}
