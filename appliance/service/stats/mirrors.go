package stats

import (
	"context"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
)

// Mirrors returns the copies of the mirrored volumes, as describe reports them. It does not call describe in a cluster
// without mirrors.
func (col *Collector) Mirrors(describe func(context.Context) ([]api.Volume, error)) (out []api.MirroredVolume) {
	if !slices.ContainsFunc(col.deps.Volumes.All(), func(v *volumes.Volume) bool { return v.Record().Mirrored() }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), statsLimit)
	defer cancel()
	all, _ := describe(ctx)
	for i := range all {
		if v := &all[i]; v.Mirror != nil {
			out = append(out, api.MirroredVolume{Volume: v.Name, Mirror: *v.Mirror})
		}
	}
	return out
}
