package points

import (
	"context"
	"errors"
	"testing"

	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/memory"
)

// busyComparer has memory for the map of an image, but not for that of its changes.
type busyComparer struct{ coordinator.Comparer }

func (busyComparer) MapChanges(_ context.Context, _, _ protocol.Snapshot) (coordinator.SnapshotMap, error) {
	return coordinator.SnapshotMap{}, memory.ErrBusy
}

func (busyComparer) MapSnapshot(_ context.Context, _, _ protocol.Snapshot) (coordinator.SnapshotMap, error) {
	return coordinator.SnapshotMap{}, nil
}

func TestBaseIsKeptWhileMemoryIsBusy(t *testing.T) {
	parts := &coordinator.Parts{Comparer: busyComparer{}}
	g := &groupVolume{deps: &Deps{Coordinator: func(*volumes.Volume) *coordinator.Parts { return parts }}}
	basis, _, err := g.mapImage(t.Context(), protocol.Snapshot{Name: "new"}, protocol.Snapshot{Name: "old"}, holdsBase)
	if !errors.Is(err, memory.ErrBusy) {
		t.Errorf("basis %v, error %v", basis, err)
	}
}
