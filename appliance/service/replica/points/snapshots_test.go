package points

import (
	"testing"

	"lunar/datapath/protocol"
)

// A point that counts as whole displaces older points, and lets a release delete the images.
func TestWholePointIsReadable(t *testing.T) {
	x := snapshotIndex{byID: map[protocol.ImageID]protocol.Snapshot{
		1: {}, 2: {Unfinished: true}, 3: {Damaged: "by a repair"}, 4: {Unexamined: true},
	}}
	for id := range protocol.ImageID(6) {
		if _, whole := x.find([]protocol.ImageID{1, id}); whole != (id == 1) {
			t.Errorf("a point with the file %d, %+v, is whole: %v", id, x.byID[id], whole)
		}
	}
}
