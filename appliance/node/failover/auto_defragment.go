package failover

import (
	"context"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
)

// autoDefragment configures the background defragmentation of v for the term that ends with ctx.
func (mgr *Manager) autoDefragment(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment,
) coordinator.AutoDefragment {
	return coordinator.AutoDefragment{
		Policy: func() coordinator.DefragmentPolicy { return mgr.defragmentPolicy(ctx, v, att) },
		Finished: func(path string, m coordinator.DefragmentProgress) {
			text := fmt.Sprintf("image %s/%s was defragmented in the background: %d extents, was %d; %s rewritten",
				v.Name(), path, m.Now, m.Before, api.RoundSize(m.Moved))
			mgr.deps.Events.RecordAsync(ctx, records.Event{Kind: "image.defragmented", Volume: v.Name(), Text: text})
		},
	}
}

func (mgr *Manager) defragmentPolicy(
	ctx context.Context, v *volumes.Volume, att *volumes.Attachment,
) coordinator.DefragmentPolicy {
	setting := v.AutoDefragment()
	policy := coordinator.DefragmentPolicy{Rate: setting.Bandwidth}
	switch {
	case !setting.On:
		policy.Pause = "it is turned off"
	case ctx.Err() != nil:
		policy.Pause = "the volume is moving to another node"
	case v.Record().DamageFound || att.FileSystemAlarm.Load() != nil:
		policy.Pause = "the file system is damaged: run `lunarctl volume repair " + v.Name() + "`"
	case len(mgr.deps.Holds.Of(v.ID)) > 0:
		policy.Pause = "a backup or maintenance holds the volume"
	}
	return policy
}
