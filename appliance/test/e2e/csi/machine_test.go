package csi

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"lunar/appliance/api"
	"lunar/appliance/test/guest"
	"lunar/appliance/test/lab"
)

const (
	beneathEnv = "LUNAR_CSI_BENEATH" // the path of the program beneath
	kubeletDir = "/run/kubelet"      // the working folder of the guest's shell
	guestName  = "guest"
)

// testMachine is a Kubernetes node in a guest. Two Lunar nodes and the controller run outside.
type testMachine struct {
	*testSite
	cluster *lab.Cluster
	node    csi.NodeClient
	address string // of the node service
	beneath *lab.Process
	shell   *guest.Shell
	boots   byte
}

func newMachine(t *testing.T) *testMachine {
	if os.Getenv(beneathEnv) == "" {
		t.Skip("needs a virtual machine: make suite NAME=csi")
	}
	m := &testMachine{testSite: openSite(t, time.Hour)}
	var err error
	m.cluster, err = m.lab.Cluster(m.ctx, lab.ClusterConfig{Nodes: 2, Front: true, Profile: "default", Lease: "20s",
		Extra: "[api]\naddress = \"0.0.0.0:9443\"\n"})
	m.must(err)
	first := m.cluster.Nodes[0]
	m.api, m.servers = first.API, first.Address+":9443,"+m.cluster.Nodes[1].Address+":9443"
	m.ok(m.api.AddVolume(m.ctx, api.AddVolume{Device: first.Path.Path, Name: pool, Format: "xfs", AllowUnfenced: true}))
	m.connect()
	m.boot()
	return m
}

// boot starts a guest, which has nothing of an earlier one.
func (m *testMachine) boot() {
	m.boots++
	front := m.cluster.Front
	tap, own, host := fmt.Sprint(front.Bridge, "t", m.boots), front.Address(100+m.boots).String(), front.Address(254).String()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(host)})
	m.must(err)
	defer listener.Close()
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	script, err := filepath.Abs("guest.sh")
	m.must(err)
	// The lab's folder may be one that the guest does not see.
	m.beneath, err = m.lab.Start("env", "-C", "/", os.Getenv(beneathEnv), "-cpus", "1", "-mib", "1024", "-limit", "1h", "-tap", tap,
		"bash", script, m.program, own, host, port)
	m.must(err)
	// Without an address of its own the bridge would take that of the new port.
	m.ok(lab.Run(m.ctx, "sh", "-c", `ip link set "$0" address "$(cat "/sys/class/net/$0/address")"`, front.Bridge))
	m.must(lab.Poll(3*waitLimit, func() error {
		return errorOf(net.InterfaceByName(tap))
	}))
	m.ok(lab.Run(m.ctx, "ip", "link", "set", tap, "master", front.Bridge, "up"))
	go func(exited <-chan struct{}) { <-exited; listener.Close() }(m.beneath.Exited())
	conn, err := listener.Accept()
	m.must(err)
	m.shell, m.address = guest.NewShell(conn), own+":10000"
	m.node = csi.NewNodeClient(m.dial(m.address))
	m.ok(m.node.NodeGetInfo(m.ctx, &csi.NodeGetInfoRequest{}))
}

// sh runs a script in the guest, which ends at its first failure.
func (m *testMachine) sh(format string, args ...any) string {
	m.t.Helper()
	script := fmt.Sprintf(format, args...)
	status, out, err := m.shell.Run(m.ctx, waitLimit, "set -e; "+script)
	if status != 0 || err != nil {
		m.t.Fatalf("%s: status %d, %v\n%s", script, status, err, out)
	}
	return strings.TrimSpace(out)
}

func (m *testMachine) awaitPaths(n int) {
	m.t.Helper()
	m.sh(`until [ "$(dmsetup status | grep -oE ':[0-9]+ A ' | wc -l)" = %d ]; do sleep 3; done`, n)
}

// checkClean fails if the guest has a session, a map, a mount or a record.
func (m *testMachine) checkClean() {
	m.t.Helper()
	left := m.sh(`shopt -s nullglob; echo /sys/class/iscsi_session/* /sys/block/{sd,dm-}* /{etc,var/lib}/iscsi/{nodes,ifaces}/* /var/tmp/records/*
		grep -hs -e ' %s/' -e '^/3' /proc/mounts /etc/multipath/wwids || true`, kubeletDir)
	if left != "" {
		m.t.Fatalf("left in the guest: %s", left)
	}
}

func (v *testVolume) stagingPath() string { return kubeletDir + "/" + v.name + ".staging" }

func (m *testMachine) stage(v *testVolume) error {
	return errorOf(m.node.NodeStageVolume(m.ctx, &csi.NodeStageVolumeRequest{
		VolumeId: v.id, PublishContext: v.published, StagingTargetPath: v.stagingPath(), VolumeCapability: v.capability}))
}

func (m *testMachine) unstage(v *testVolume) error {
	return errorOf(m.node.NodeUnstageVolume(m.ctx, &csi.NodeUnstageVolumeRequest{VolumeId: v.id, StagingTargetPath: v.stagingPath()}))
}

func (m *testMachine) publish(v *testVolume, name string, readOnly bool) error {
	return errorOf(m.node.NodePublishVolume(m.ctx, &csi.NodePublishVolumeRequest{VolumeId: v.id, PublishContext: v.published,
		StagingTargetPath: v.stagingPath(), TargetPath: kubeletDir + "/" + name, VolumeCapability: v.capability, Readonly: readOnly}))
}

func (m *testMachine) unpublish(v *testVolume, name string) error {
	return errorOf(m.node.NodeUnpublishVolume(m.ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: v.id, TargetPath: kubeletDir + "/" + name}))
}

func (m *testMachine) expand(v *testVolume) error {
	return errorOf(m.node.NodeExpandVolume(m.ctx,
		&csi.NodeExpandVolumeRequest{VolumeId: v.id, VolumePath: kubeletDir + "/" + v.name, CapacityRange: v.capacity()}))
}

// prepare does all that precedes staging.
func (m *testMachine) prepare(v *testVolume) *testVolume {
	m.t.Helper()
	m.must(v.create())
	m.must(v.attach(guestName))
	m.sh("mkdir -p %s", v.stagingPath())
	return v
}

// use publishes a volume under its name.
func (m *testMachine) use(v *testVolume) *testVolume {
	m.t.Helper()
	m.must(m.stage(m.prepare(v)))
	m.must(m.publish(v, v.name, false))
	return v
}

func (m *testMachine) discard(v *testVolume) {
	m.t.Helper()
	m.must(m.unpublish(v, v.name))
	m.must(m.unstage(v))
	m.must(v.detach(guestName))
	m.must(v.delete())
}

// grow doubles a published volume.
func (m *testMachine) grow(v *testVolume) {
	m.t.Helper()
	v.size *= 2
	m.must(v.expand())
	m.must(m.expand(v))
	m.checkCapacity(v)
}

func (m *testMachine) checkCapacity(v *testVolume) {
	m.t.Helper()
	r, err := m.node.NodeGetVolumeStats(m.ctx, &csi.NodeGetVolumeStatsRequest{VolumeId: v.id, VolumePath: kubeletDir + "/" + v.name})
	m.must(err)
	if total := r.GetUsage()[0].GetTotal(); total < v.size*3/4 || total > v.size {
		m.t.Errorf("%s offers %d of %d bytes", v.name, total, v.size)
	}
}
