package records

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

func TestVolumeLimit(t *testing.T) {
	t.Parallel()
	db := NewCatalog(etcdtest.Start(t))
	add := func(i int) error {
		_, err := db.AddVolume(t.Context(), Volume{Name: fmt.Sprint("V", i), WWID: fmt.Sprint("w", i)})
		return err
	}
	for i := range MaxVolumes - 2 {
		must(t, add(i))
	}
	var all sync.WaitGroup
	for i := range 16 {
		all.Go(func() {
			if err := add(MaxVolumes + i); err != nil && !errors.Is(err, store.ErrFull) {
				t.Error(err)
			}
		})
	}
	all.Wait()
	volumes, err := db.Volumes(t.Context())
	if err != nil || len(volumes) != MaxVolumes {
		t.Fatalf("%d volumes, %v", len(volumes), err)
	}
	wantErr(t, db.CheckRoomForVolume(t.Context()), store.ErrFull)
	must(t, db.RemoveVolume(t.Context(), volumes[0].ID))
	must(t, add(-1))
}
