package points

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/node/volumes"
	"lunar/appliance/service/replica/stream"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/memory"
)

// fixedComparer fails the map of an image's changes, and gives whole as the map of the image.
type fixedComparer struct {
	coordinator.Comparer
	failure error
	whole   coordinator.SnapshotMap
}

func (c fixedComparer) MapChanges(_ context.Context, _, _ protocol.Snapshot) (coordinator.SnapshotMap, error) {
	return coordinator.SnapshotMap{}, c.failure
}

func (c fixedComparer) MapSnapshot(_ context.Context, _, _ protocol.Snapshot) (coordinator.SnapshotMap, error) {
	return c.whole, nil
}

func (c fixedComparer) group() *groupVolume {
	parts := &coordinator.Parts{Comparer: c}
	return &groupVolume{deps: &Deps{Coordinator: func(*volumes.Volume) *coordinator.Parts { return parts }}}
}

func TestOnlyAnUnusableBaseIsDropped(t *testing.T) {
	for failure, want := range map[error]error{
		memory.ErrBusy: memory.ErrBusy, coordinator.ErrClosed: coordinator.ErrClosed, coordinator.ErrUnusableBase: nil,
	} {
		g := fixedComparer{failure: failure}.group()
		basis, _, err := g.mapImage(t.Context(), protocol.Snapshot{}, protocol.Snapshot{Name: "old"}, holdsBase)
		if !errors.Is(err, want) || err == nil && basis != stream.Unknown {
			t.Errorf("%v: basis %v, error %v", failure, basis, err)
		}
	}
}

func TestRoundReservesTheListsOfAllImages(t *testing.T) {
	c := fixedComparer{whole: coordinator.SnapshotMap{Data: []coordinator.Change{{Range: layout.Range{Len: 4096}}}}}
	point := &wholePoint{&storedPoint{}, make([]protocol.Snapshot, 3)}
	point.Images = make([]pointImage, 3)
	reserve := func(total int64) error {
		if total > 2*c.whole.Memory() {
			return memory.ErrBusy
		}
		return nil
	}
	mapper, far := c.group().newMapper(point, nil), transferPlan{Holds: "000"}
	if images, err := mapper.mapRound(t.Context(), far, []int{0, 1, 0}, reserve); len(images) != 3 || err != nil {
		t.Errorf("two images in the round: %v, %v", images, err)
	}
	if images, err := mapper.mapRound(t.Context(), far, []int{0, 0, 0}, reserve); images != nil || err == nil {
		t.Errorf("three images in the round: %v, %v", images, err)
	}
}

func TestUrgentPointsShareTheirBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const batch = memory.OwnBuffers / 2
		var batches []int
		for range 2 {
			window, n := (&Replica{Urgent: true}).Memory().NewBufferWindow(), 0
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for ; n < stream.MaxConnections; n++ {
				release, err := window.Acquire(ctx, batch)
				if err != nil {
					break
				}
				defer release()
			}
			batches = append(batches, n)
		}
		if batches[0] != stream.MaxConnections || batches[1] < 2 || batches[1] > stream.MaxConnections/4 {
			t.Errorf("the points have buffers for %v batches", batches)
		}
	})
}

func TestOnlyAnUrgentPointIgnoresOtherJobs(t *testing.T) {
	noWait, cancel := context.WithCancel(t.Context())
	cancel()
	all := func(r *memory.Reservation) error { return r.Grow(memory.Jobs().Size()) }
	release, err := memory.Jobs().Keep(t.Context(), all)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	for _, urgent := range []bool{false, true} {
		if _, err := (&Replica{Urgent: urgent}).listMemory().Keep(noWait, all); (err == nil) != urgent {
			t.Errorf("urgent %t: %v", urgent, err)
		}
	}
}
