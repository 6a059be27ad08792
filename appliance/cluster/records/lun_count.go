package records

import (
	"fmt"

	"lunar/appliance/cluster/store"
)

// MaxClusterLUNs bounds the LUNs of all targets, including attached images. One node may coordinate them all, and then
// uses an entry of its engine's file table for each. That leaves half of the table to other open images.
//
// Only a map or an attach is refused. Stored LUNs are served, and a restore or a failover may exceed the limit.
const MaxClusterLUNs = 8192

func checkRoomForLUN(targets []*store.Record[Target]) error {
	count := 0
	for _, t := range targets {
		count += len(t.Value.LUNs)
	}
	if count >= MaxClusterLUNs {
		return fmt.Errorf("%w: all targets together have at most %d LUNs, attached images included",
			store.ErrFull, MaxClusterLUNs)
	}
	return nil
}
