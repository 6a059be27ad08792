package daemon

import (
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// A restored database has a move from before its swap. The destination has the hosts' later writes.
func TestResumedMoveKeepsTheImageThatHasMoved(t *testing.T) {
	second := loopdev.Scratch(t, 400<<20, loopdev.Options{}).Path // outlives the node
	b := newRepairFixture(t, "xfs")
	_, err := b.client.AddVolume(b.ctx, api.AddVolume{Device: second, Name: "Volume2", Format: "xfs"})
	must(t, err)
	create := func(volume string) (records.ImagePlace, *coordinator.Coordinator, protocol.ImageID) {
		_, err := b.client.CreateImage(b.ctx, api.CreateImage{Image: volume + "/a.img", Size: 4 << 20})
		must(t, err)
		v, err := b.daemon.parts.volumes.ByName(volume)
		must(t, err)
		c := b.daemon.parts.failover.LocalCoordinator(v)
		st, err := c.Stat(b.ctx, "a.img")
		must(t, err)
		return records.ImagePlace{VolumeID: v.ID, Path: "a.img"}, c, st.ID
	}
	from, source, file := create("Volume1")
	to, _, arrival := create("Volume2")
	must(t, source.Parts().Departures.MarkSuperseded(b.ctx, "a.img", file, "Volume2/a.img"))

	moves := b.daemon.db.MoveStore()
	m := records.Move{From: from, To: to, File: uint64(file), MoveWork: records.MoveWork{Arrival: uint64(arrival)}}
	m, err = moves.Add(b.ctx, m)
	must(t, err)
	eventually.True(t, "the move ends", func() bool {
		m, err = moves.Get(b.ctx, from)
		return err == nil && m.State.Ended()
	})
	if m.State != records.MoveFailed || !strings.Contains(m.Failure, "already moved to Volume2/a.img") {
		t.Errorf("the move is %+v", m)
	}
	eventually.True(t, "the moved image is still there", func() bool {
		_, err := b.client.Image(b.ctx, "Volume2/a.img")
		return err == nil
	})

	const target = "iqn.2026-01.example:stale"
	_, err = b.client.CreateTargetFor(b.ctx, target, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(b.ctx, target, api.Map{Image: "Volume1/a.img"})
	apitest.WantRefusal(t, err, api.Refused, "lacks the writes", "--cancel --force")
	_, err = b.client.CancelImageMove(b.ctx, m.ID, true)
	must(t, err)
	_, err = b.client.Map(b.ctx, target, api.Map{Image: "Volume1/a.img"})
	must(t, err)
}
