package cluster

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/datapath/device"
)

// TestNoSerialNumberOnOwnKernels has all nodes find a volume, and write to it, by its file system alone.
func TestNoSerialNumberOnOwnKernels(t *testing.T) {
	skipUnlessLong(t)
	for name, serial := range map[string]string{"empty": "", "null": "(null)"} {
		t.Run(name, func(t *testing.T) {
			config := lab.ClusterConfig{OwnKernels: true, Nodes: 2, Serial: &serial, Lease: patientLease}
			b := newTestClusterOf(t, config, testLimit)
			v, err := b.Nodes[0].API.Volume(b.ctx, lab.ClusterVolume)
			labtest.Check(t, err)
			if !device.NamedByKernel(v.WWID) {
				t.Errorf("the volume has the identity %q", v.WWID)
			}
			b.newOverwriter(b.Others(b.coordinator())[0], 0).verify(b)
		})
	}
}

// joinTwoDisksScript makes /dev/dm-0, the map that multipathd makes of two disks which report
// one placeholder. Only the first has a file system.
const joinTwoDisksScript = `modprobe -a loop dm_multipath dm_round_robin
truncate -s 320M first.disk second.disk
mkfs.xfs -q first.disk
paths="$(losetup -f --show first.disk) 1 $(losetup -f --show second.disk) 1"
dmsetup create joined --noudevsync --uuid mpath-35000000000000000 \
	--table "0 655360 multipath 0 0 1 1 round-robin 0 2 1 $paths"
dmsetup mknodes`

func TestMapOfTwoNamelessDisksOnOwnKernels(t *testing.T) {
	skipUnlessLong(t)
	b := newTestClusterOf(t, lab.ClusterConfig{OwnKernels: true, Nodes: 2, Lease: patientLease}, testLimit)
	n := b.Nodes[0]
	_, err := n.Host.Run(b.ctx, "sh", "-ec", joinTwoDisksScript)
	labtest.Check(t, err)
	_, err = n.API.AddVolume(b.ctx, api.AddVolume{Device: "/dev/dm-0", Format: "xfs", Force: true, AllowUnfenced: true})
	apitest.WantRefusal(t, err, api.Refused, "two LUNs have the same identity")
}
