package backup

import (
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
)

func TestUnreadableSnapshotKeepsTheRecordOfItsBackup(t *testing.T) {
	u := records.UnfinishedBackup{Snapshot: "s", Set: 2, Taken: 3}
	for _, c := range []struct {
		listed        protocol.Snapshot
		left, unknown bool
	}{
		{protocol.Snapshot{Name: "s", Unexamined: true}, false, true},
		{protocol.Snapshot{Name: "other", Unexamined: true}, false, false},
		{protocol.Snapshot{Name: "s", ID: 1, Set: 2, Taken: 3, Unexamined: true}, true, false},
		{protocol.Snapshot{Name: "s", ID: 1, Set: 2, Taken: 4}, false, false},
	} {
		if left, err := hasSnapshotLeftBy(u, []protocol.Snapshot{c.listed}); left != c.left || (err != nil) != c.unknown {
			t.Errorf("%+v: %v, %v", c.listed, left, err)
		}
	}
}
