package csi

import (
	"context"
	_ "embed" // guest.sh
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

const (
	longEnv    = "LUNAR_LONG"
	kubeletDir = "/run/kubelet" // the working folder of the guest's scripts
	guestName  = "guest"
	guestMiB   = 1024
)

//go:embed guest.sh
var guestScript string

// testMachine is a Kubernetes node in a guest, which is a user-mode Linux. Two Lunar nodes and the
// controller run outside.
type testMachine struct {
	*testSite
	cluster *lab.Cluster
	host    *lab.Host // the latest guest
	node    csi.NodeClient
	address string // of the node service
	boots   byte
}

func newMachine(t *testing.T) *testMachine {
	if os.Getenv(longEnv) == "" {
		t.Skip("needs a kernel with open-iscsi and multipathd: make suite NAME=csi")
	}
	m := &testMachine{testSite: openSite(t, time.Hour)}
	m.lab.PinKernels = true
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

// boot starts a guest, which has nothing of an earlier one. After its own PowerOff and PowerOn, a guest
// still has the driver's records.
func (m *testMachine) boot() {
	m.boots++
	name := fmt.Sprint(guestName, m.boots)
	multipath, err := os.ReadFile("../../../../integrations/csi/multipath.conf")
	m.must(err)
	m.host, err = m.lab.KernelHost(m.ctx, name, guestMiB, m.cluster.Front)
	m.must(err)
	m.must(m.host.StartInitiator(m.ctx, lab.InitiatorConfig{Multipath: string(multipath)}))
	m.must(m.host.AtBoot(m.ctx, guestScript, m.program, m.lab.Path(name+"-driver.log")))
	socket, err := m.host.Forward("/run/csi.sock")
	m.must(err)
	m.address = "unix://" + socket
	m.node = csi.NewNodeClient(m.dial(m.address))
	m.ok(m.node.NodeGetInfo(m.ctx, &csi.NodeGetInfoRequest{}))
}

// sh runs a script in the guest, which ends at its first failure. It returns output and messages.
func (m *testMachine) sh(format string, args ...any) string {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.ctx, waitLimit)
	defer cancel()
	script := fmt.Sprintf(format, args...)
	out, err := m.host.Shell(ctx, "exec 2>&1; cd "+kubeletDir+"; "+script)
	if err != nil {
		m.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(out)
}

func (m *testMachine) awaitPaths(n int) {
	m.t.Helper()
	m.sh(`until [ "$(dmsetup status | grep -oE ':[0-9]+ A ' | wc -l)" = %d ]; do sleep 0.5; done`, n)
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
