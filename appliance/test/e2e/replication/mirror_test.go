package replication

import (
	"os"
	"testing"

	"lunar/appliance/test/lab"
)

// TestOnMirror replicates from a mirrored volume to a SAN and back. The mirror's coordinator is powered off in between.
func TestOnMirror(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("needs a kernel for each node: make suite NAME=mirror")
	}
	near, far, _ := pairedSites(t, lab.ClusterConfig{Mirror: true, Witness: true, Size: 512 * mib}, lab.ClusterConfig{})
	near.check(near.AwaitCurrent(near.ctx, patience))
	d := near.createDisk("vm/system.img", 32*mib)
	near.write(d, mib, 0, 20*mib)
	near.replicate("vm", far)
	far.holds("vm", "", d)

	near.write(d, 256<<10, 8*mib)
	primary, err := near.Coordinator(near.ctx)
	near.check(err)
	primary.Host.PowerOff()
	near.sentAtMost(far.received("vm", near.runAgain("vm")), 256<<10)
	far.holds("vm", "", d)
	near.check(primary.Start(near.ctx))
	near.check(near.AwaitCurrent(near.ctx, patience))

	far.failOver("vm", near)
	far.write(d, 128<<10, 4*mib)
	near.received("vm", far.run("vm"))
	near.failOver("vm", far)
	near.serves(d)
	near.await(near.CompareCopies)
}
