package records

import (
	"fmt"

	"lunar/appliance/cluster/store"
)

// MaxMappedImages bounds the different images in all targets. One node may coordinate them all, and then needs several
// file descriptors for each. All LUNs of an image share these descriptors.
//
// Only the map of a further image is refused. An attach has its own limit, so a guest that has stopped can start again.
// Stored LUNs are served, and a restore or a failover may exceed the limit.
const MaxMappedImages = 8192

func checkRoomForImage(targets []*store.Record[Target], image ImagePlace) error {
	luns := 0
	for _, t := range targets {
		luns += len(t.Value.LUNs)
	}
	if luns < MaxMappedImages {
		return nil
	}
	images := map[ImagePlace]bool{}
	for _, t := range targets {
		for _, l := range t.Value.LUNs {
			images[l.Place()] = true
		}
	}
	if len(images) < MaxMappedImages || images[image] {
		return nil
	}
	return fmt.Errorf("%w: targets map at most %d different images, attached images included",
		store.ErrFull, MaxMappedImages)
}
