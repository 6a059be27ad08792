package cluster

import (
	"testing"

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
