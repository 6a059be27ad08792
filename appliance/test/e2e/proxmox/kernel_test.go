package proxmox

import (
	"fmt"
	"os"
	"testing"
	"time"

	"lunar/appliance/test/lab"
)

// nodeMiB is enough for eight of Proxmox's tasks at once.
const nodeMiB = 2560

// Scripts for a node with a kernel.
const (
	// leftovers prints what activations have made. `multipath -w` leaves a comment in wwids.
	leftovers = `shopt -s nullglob; echo /sys/class/iscsi_session/* /sys/block/dm-* \
		/run/lunar-proxmox/san/{active,devices}/* /{etc,var/lib}/iscsi/nodes/*lunar.image*
		grep -s ^/36024 /etc/multipath/wwids || true`
	nothingLeft = `left=$(` + leftovers + `); echo "$left" >&2; test -z "$left"`
	// ageActivations makes the disks look long unused.
	ageActivations = `touch -c -d '1 hour ago' /run/lunar-proxmox/san/used/*`
)

// pathsAre returns a script that succeeds if so many paths work.
func pathsAre(n int) string {
	return fmt.Sprintf(`paths=$(multipathd show paths raw format '%%t %%T'); echo "$paths" >&2
		test "$(grep -c 'active ready' <<<"$paths")" = %d`, n)
}

// TestPVEHostInitiator runs two Proxmox nodes with open-iscsi and multipath on two Lunar nodes.
func TestPVEHostInitiator(t *testing.T) {
	s, nodes := kernelSite(t, lab.ClusterConfig{Nodes: 2, Size: 768 << 20}, 2)
	for _, part := range []struct {
		name string
		run  func(t *testing.T, a, b pveNode)
	}{
		{"former-host", testFormerHost}, {"container", testContainer}, {"full", testFullVolume},
		{"container-full", testContainerOnFullVolume}, {"clones", testClones}, {"in-use", testDiskInUseElsewhere},
		{"no-api", testGuestWithoutAPI}, {"chap", testCHAP}, {"token", testTokenExpiresUnderGuest},
		{"copies", testOtherCopies}, {"multipath", testMultipath}, {"upgrade", testReleasedActivation},
		{"slow-udev", testSlowUdev},
		{"setup", testSetup}, // it leaves its settings
	} {
		passed := t.Run(part.name, func(t *testing.T) {
			s.t = t
			part.run(t, nodes[0], nodes[1])
			for _, n := range nodes {
				n.sh("rm -f /etc/pve/local/{qemu-server,lxc}/*; " + nothingLeft)
			}
			s.wantEmpty()
		})
		if !passed {
			return // the next part would meet its remains
		}
	}
}

// kernelSite starts a Lunar cluster, and Proxmox nodes that have its storage. Each of these has a
// kernel of its own with udevd, iscsid and multipathd.
func kernelSite(t *testing.T, c lab.ClusterConfig, count int) (s *testSite, nodes []pveNode) {
	needCheckouts(t)
	s = clusterWith(t, c)
	s.lab.PinKernels = true
	s.buildPackage()
	for i := range count {
		nodes = append(nodes, s.bootPVE(fmt.Sprint("pve", i+1)))
	}
	for _, n := range nodes {
		n.awaitReady(func() error {
			_, err := n.send(storageCall{Function: "storage_ids"})
			return err
		})
		n.sh("multipathd reconfigure") // as the package's script does where systemd runs
	}
	nodes[0].addStorage()
	return s, nodes
}

func (s *testSite) bootPVE(name string) pveNode {
	networks := []*lab.Network{s.cluster.Network}
	if s.cluster.Second != nil {
		networks = append(networks, s.cluster.Second)
	}
	kernel, err := s.lab.KernelHost(s.ctx, name, nodeMiB, networks...)
	check(s.t, err)
	check(s.t, kernel.StartInitiator(s.ctx, lab.InitiatorConfig{Name: iqnOf(name)}))
	h := &sandboxedHost{testSite: s, name: name, kernel: kernel}
	h.sh("mkdir -p /run/sandbox /run/lock; echo 127.0.0.1 localhost " + name + " >/etc/hosts")
	inner, outer := h.socket("agent.sock")
	h.Process, err = h.start("env", "LUNAR_PVE="+os.Getenv("LUNAR_PVE"), pluginDir+"/t/node.sh", s.lab.Dir, inner, "preload")
	check(s.t, err)
	return pveNode{h, outer}
}

// sweepUntil asks for the storage's status, as pvestatd does, until a script succeeds.
func (n pveNode) sweepUntil(script string) {
	n.t.Helper()
	check(n.t, lab.Poll(5*time.Minute, func() error {
		if _, err := n.send(storageCall{Function: "storage_info"}); err != nil {
			n.t.Log(err)
		}
		_, err := n.trySh(script)
		if err != nil {
			time.Sleep(time.Second)
		}
		return err
	}))
}

// restart stops a Lunar node, calls meanwhile, and starts it again.
func (s *testSite) restart(n *lab.ClusterNode, meanwhile func()) {
	s.t.Helper()
	check(s.t, n.StopWithin(2*time.Minute))
	meanwhile()
	check(s.t, n.Restart(s.ctx))
}
