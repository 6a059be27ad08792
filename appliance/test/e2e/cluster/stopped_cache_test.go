package cluster

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

// TestStoppedCacheOnOwnKernels stops a node that has a block in its cache, fences it, and overwrites the block. The
// fence agent leaves the node running, as one that cuts only its path to the disk would.
func TestStoppedCacheOnOwnKernels(t *testing.T) {
	b := newTestClusterOf(t, lab.ClusterConfig{OwnKernels: true, Agent: "true", Lease: patientLease}, testLimit)
	b.awaitOwnMembers()
	leader, err := b.Leader(b.ctx)
	labtest.Check(t, err)
	coordinator := b.coordinator()
	victim := b.Others(coordinator)[0]
	if victim == leader { // an election would use up the victim's lease
		victim = b.Others(coordinator)[1]
	}
	writer := b.diskAt(coordinator, "writer")
	b.mustDo(writer, load.Write(0, load.Block, false), filled(1), 0)
	_, err = coordinator.API.CreateImage(b.ctx,
		api.CreateImage{Image: lab.ClusterVolume + "/clone.img", From: lab.ClusterImage})
	labtest.Check(t, err)
	reader := b.logIn(slices.Index(b.Nodes, victim), "reader")
	labtest.Check(t, lab.Poll(time.Minute, func() error {
		expectGood(t, reader, load.Read(0, load.Block), nil, load.Block)
		v, err := victim.API.Volume(b.ctx, lab.ClusterVolume)
		hasHit := func(n api.VolumeNode) bool { return n.Node == victim.Name && n.CachedRead.IOs > 0 }
		if err == nil && !slices.ContainsFunc(v.Nodes, hasHit) {
			return errors.New("no hit on " + victim.Name)
		}
		return err
	}))

	thaw := b.freeze(victim)
	_, err = coordinator.API.FenceNode(b.ctx, victim.Name, true)
	labtest.Check(t, err)
	b.mustDo(writer, load.Write(0, load.Block, false), filled(2), 0)
	sendErr := reader.Begin(load.Read(0, load.Block), nil, load.Block) // it is there before the node learns anything
	thaw()
	if sendErr == nil {
		if a, err := reader.Await(); err == nil && a.Err() == nil && !bytes.Equal(a.Data, filled(2)) {
			t.Errorf("WRONG DATA from the resumed node: %.8x…", a.Data)
		}
	}
	b.awaitServing(victim)
	b.expectEverywhere("the fencing", 0, filled(2))
}
