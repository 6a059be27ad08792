package daemon

import (
	"context"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/volume"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

// heldLimit is how soon every node must apply a hold or its end.
const heldLimit = 2 * time.Second

// awaitRedirectReason waits until every node redirects its I/O for reason, and checks how long that
// took. If reason is empty, it waits for the coordinator's I/O to be direct. The other nodes share
// its kernel and always redirect.
func (c *testCluster) awaitRedirectReason(t *testing.T, reason string) {
	t.Helper()
	began := time.Now()
	for _, b := range c.all {
		v := b.daemon.parts.volumes.All()[0]
		state, why := api.Direct, reason
		switch {
		case b.daemon.parts.failover.Participant(v).Coordinator(0) == nil:
			state, why = api.Redirected, strings.TrimPrefix(reason+",IncompatibleVolumeFilter", ",")
		case reason != "":
			state = api.Redirected
		}
		eventually.True(t, "every node follows "+reason, func() bool {
			row := b.daemon.parts.volumeOps.LocalState(v)
			return row.State == state && row.Reason == why
		})
	}
	bars.PromiseWithMargin(t, "following the reason "+reason, time.Since(began), heldLimit, 8*time.Second)
}

// A hold redirects the I/O of every node under its reason, and ends with its operation or its node.
func TestHoldRedirectsEveryNode(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	defer c.stop()
	first, second := c.all[0], c.all[1]
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	_, err := first.client.AddVolume(ctx, api.AddVolume{Device: c.loops[0].Path, Format: "xfs", AllowUnfenced: true})
	must(t, err)
	_, err = first.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 64 << 20, Thick: true})
	must(t, err)
	_, err = first.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = first.client.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(t, err)
	for _, b := range c.all {
		eventually.True(t, "the LUN is on every node", func() bool {
			all, err := b.client.Targets(ctx)
			return err == nil && len(all) == 1 && len(all[0].LUNs) == 1 && all[0].LUNs[0].State == api.LUNOnline
		})
	}
	must(t, qemuIO(t, second.portal(), "", "write -P 1 0 1M"))
	c.awaitRedirectReason(t, "")
	_, err = first.client.MoveVolume(ctx, "Volume1", "n1")
	must(t, err)

	n := first.daemon.parts
	h, err := n.failover.Hold(ctx, n.volumes.All()[0], volume.Maintenance, true, "test")
	must(t, err)
	must(t, h.AwaitRedirected(ctx))
	c.awaitRedirectReason(t, "Maintenance")
	_, err = n.failover.Hold(ctx, n.volumes.All()[0], volume.Maintenance, true, "another")
	apitest.WantRefusal(t, err, api.Busy, "held", "")
	other := second.daemon.parts
	_, err = other.failover.Hold(ctx, other.volumes.All()[0], volume.Maintenance, true, "another")
	apitest.WantRefusal(t, err, api.Busy, "test on node n1", "")
	awaitLogout(t, second.client)
	must(t, first.client.Unmap(ctx, iqn, 0))
	eventually.True(t, "the LUN has left n2", func() bool { // or the wait below could see this one
		all, err := second.client.Targets(ctx)
		return err == nil && len(all[0].LUNs) == 0
	})
	apitest.WantRefusal(t, first.client.EjectVolume(ctx, "Volume1"), api.Busy, "held: test", "wait")
	_, err = first.client.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"}) // while it is held
	must(t, err)
	eventually.True(t, "the LUN is on n2", func() bool {
		all, err := second.client.Targets(ctx)
		return err == nil && len(all[0].LUNs) == 1 && all[0].LUNs[0].State == api.LUNOnline
	})
	before := other.volumeOps.LocalState(other.volumes.All()[0])
	must(t, qemuIO(t, second.portal(), "", "write -P 2 1M 1M", "read -P 1 0 1M"))
	after := other.volumeOps.LocalState(other.volumes.All()[0])
	if after.DirectWrite != before.DirectWrite || after.RedirectedWrite == before.RedirectedWrite {
		t.Errorf("a write while the volume is held: %+v, before it %+v", after, before)
	}
	h.End(ctx)
	c.awaitRedirectReason(t, "")
	must(t, qemuIO(t, second.portal(), "", "write -P 3 2M 1M", "read -P 2 1M 1M"))
	held := n.volumeOps.LocalState(n.volumes.All()[0])
	must(t, qemuIO(t, first.portal(), "", "write -P 4 3M 1M", "read -P 3 2M 1M"))
	if direct := n.volumeOps.LocalState(n.volumes.All()[0]); direct.DirectWrite == held.DirectWrite {
		t.Errorf("no write is direct after the hold: %+v", direct)
	}

	h, err = other.failover.Hold(ctx, other.volumes.All()[0], volume.Backup, true, "its owner dies")
	must(t, err)
	c.awaitRedirectReason(t, "Backup")
	other.membership.Current().Session.Renew("as after a death")
	<-h.Lost()
	c.awaitRedirectReason(t, "")
	h.End(ctx)
}
