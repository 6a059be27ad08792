package volumes

import (
	"context"
	"fmt"

	"lunar/appliance/cluster"
	"lunar/datapath/device"
)

// ExportedDisks finds the devices that lie on a LUN of this cluster's own targets, as the guests' disks do on a
// node that is a hypervisor. It returns a description of the LUN by path, and reads no device.
func ExportedDisks(ctx context.Context, db *cluster.DB, paths []string) (map[string]string, error) {
	byLUN := map[string][]string{}
	for _, path := range paths {
		if wwid := device.LunarLUN(path); wwid != "" {
			byLUN[wwid] = append(byLUN[wwid], path)
		}
	}
	found := map[string]string{}
	if len(byLUN) == 0 {
		return found, nil
	}
	targets, err := db.Targets(ctx)
	for i := range targets {
		for _, l := range targets[i].LUNs {
			for _, path := range byLUN["naa."+l.NAA] {
				found[path] = fmt.Sprintf("on LUN %d of this cluster's target %s", l.Number, targets[i].Name)
			}
		}
	}
	return found, err
}
