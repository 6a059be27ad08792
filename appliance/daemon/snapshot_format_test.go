package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/machine/restart"
)

// useReflinks is for tests whose subject is that format.
func (b *testNode) useReflinks() {
	b.t.Helper()
	_, err := b.client.SetSnapshotFormat(b.t.Context(), "Volume1", api.SetSnapshotFormat{Format: api.FormatReflink})
	must(b.t, err)
}

var copyBeforeWrite = api.SetSnapshotFormat{Format: api.FormatCopyBeforeWrite}

func TestSnapshotFormatNeedsXFS(t *testing.T) {
	b := newRepairFixture(t, "ext4")
	_, err := b.client.SetSnapshotFormat(b.ctx, "Volume1", copyBeforeWrite)
	apitest.WantRefusal(t, err, api.Invalid, "ext4")
	_, err = b.client.SetSnapshotFormat(b.ctx, "Volume1", api.SetSnapshotFormat{Format: "copy"})
	apitest.WantRefusal(t, err, api.Invalid, "not a snapshot format")
}

func TestOlderImageNeedsAConversion(t *testing.T) {
	const older = "0.7~20261229.012713.g612151bb01"
	b := newRepairFixture(t, "xfs")
	machine := restart.Node{Client: b.client}
	must(t, machine.CheckVersion(b.ctx, older))
	b.createImages("a")
	_, err := b.client.CreateSnapshot(b.ctx, api.CreateSnapshot{Images: []string{"Volume1/a"}, Name: "s"})
	must(t, err)
	apitest.WantRefusal(t, machine.CheckVersion(b.ctx, older), api.Refused, "lunarctl snapshot convert Volume1")
	must(t, machine.CheckVersion(b.ctx, "0.8~dev"))
	_, err = b.client.ConvertSnapshots(b.ctx, "Volume1")
	must(t, err)
	must(t, machine.CheckVersion(b.ctx, older))
}

// A volume without a coordinator cannot convert its snapshots, and comes out only by force.
func TestEjectNeedsAConversion(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	_, err := b.client.SetSnapshotFormat(b.ctx, "Volume1", copyBeforeWrite)
	must(t, err)
	must(t, b.client.OfflineVolume(b.ctx, "Volume1", false))
	apitest.WantRefusal(t, b.client.EjectVolume(b.ctx, "Volume1"), api.Unavailable, "not ejected", "--force")
	must(t, b.client.ForceEjectVolume(b.ctx, "Volume1"))
}
