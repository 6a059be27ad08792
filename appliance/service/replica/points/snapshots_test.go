package points

import (
	"testing"

	"lunar/appliance/service/replica/roles"
	"lunar/datapath/protocol"
)

// A point that counts as whole displaces older points, and lets a release delete the images.
func TestWholePointIsReadable(t *testing.T) {
	x := snapshotIndex{byID: map[protocol.ImageID]protocol.Snapshot{
		1: {}, 2: {Unfinished: true}, 3: {Damaged: "by a repair"}, 4: {Unexamined: true},
	}}
	for id := range protocol.ImageID(6) {
		if _, condition := x.find([]protocol.ImageID{1, id}); (condition == roles.Whole) != (id == 1) {
			t.Errorf("a point with the file %d, %+v, has the condition %v", id, x.byID[id], condition)
		}
	}
}

func TestUnverifiedPointLacksNothing(t *testing.T) {
	x := snapshotIndex{byID: map[protocol.ImageID]protocol.Snapshot{
		1: {Damaged: "a reason", Unverified: true}, 2: {}, 3: {Unexamined: true}, 4: {Damaged: "a reason"},
	}}
	for id, want := range map[protocol.ImageID]roles.Condition{
		2: roles.Unverified, 3: roles.Unverified, 4: roles.Broken, 5: roles.Broken,
	} {
		if _, got := x.find([]protocol.ImageID{1, id}); got != want {
			t.Errorf("a point with the file %d, %+v, has the condition %v", id, x.byID[id], got)
		}
	}
}

func TestBrokenPointNeedsEvidence(t *testing.T) {
	damaged := protocol.Snapshot{ID: 1, Damaged: "a reason"}
	for _, c := range []struct {
		other protocol.Snapshot
		want  roles.Condition
	}{
		{protocol.Snapshot{ID: 2}, roles.Broken},
		{protocol.Snapshot{ID: 2, Damaged: "a reason", Unverified: true}, roles.Inconclusive},
		{protocol.Snapshot{ID: 2, Unexamined: true}, roles.Inconclusive},
		{protocol.Snapshot{}, roles.Inconclusive},
	} {
		x := snapshotIndex{byPoint: map[string][]protocol.Snapshot{"p": {damaged, c.other}}}
		if got := x.conditionOfBroken("p"); got != c.want {
			t.Errorf("a point with the file %+v has the condition %v", c.other, got)
		}
	}
}
