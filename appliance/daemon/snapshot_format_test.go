package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/restart"
)

// otherSnapshotFormat returns the format that is not the default.
func otherSnapshotFormat() api.SnapshotFormat {
	if records.DefaultSnapshotFormat == records.FormatReflink {
		return api.FormatCopyBeforeWrite
	}
	return api.FormatReflink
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
	_, err := b.client.SetSnapshotFormat(b.ctx, "Volume1", copyBeforeWrite)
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
