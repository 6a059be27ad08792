package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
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

// A volume without a coordinator cannot convert its snapshots, and comes out only by force.
func TestEjectNeedsAConversion(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	_, err := b.client.SetSnapshotFormat(b.ctx, "Volume1", copyBeforeWrite)
	must(t, err)
	must(t, b.client.OfflineVolume(b.ctx, "Volume1", false))
	apitest.WantRefusal(t, b.client.EjectVolume(b.ctx, "Volume1"), api.Unavailable, "not ejected", "--force")
	must(t, b.client.ForceEjectVolume(b.ctx, "Volume1"))
}
